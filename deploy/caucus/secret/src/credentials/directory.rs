//! The directory with an application's files.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_cli::access::first_line;
use caucus_cli::fatal::Fatal;
use caucus_tls::{ClientFiles, PemCredentials, Secret};

use crate::files::{StagedFile, file_error};

/// The start of the common name of every client CA of a secret file.
const SECRET_CA_NAME: &[u8] = b"Caucus client CA ";
/// A replaced file keeps the permissions that the operator has given it for the application.
const MODE_MAX: u32 = 0o666;
const PEM_LINE_BYTES: usize = 48;

/// What identifies the user.
pub(super) enum Credential {
    Certificate(PemCredentials),
    Password(String),
}

pub(super) struct CredentialDirectory<'a> {
    user: &'a str,
    /// The absolute path, which `env` can represent.
    path: String,
}

impl<'a> CredentialDirectory<'a> {
    /// Fails if the directory has files of another user or program. Creates nothing.
    pub(super) fn open(
        user: &'a str,
        path: Option<PathBuf>,
    ) -> Result<CredentialDirectory<'a>, Fatal> {
        let path = path.unwrap_or_else(|| format!("{}-credentials", user.replace('/', "_")).into());
        let absolute = std::path::absolute(&path).map_err(|error| file_error(&path, error))?;
        let text = absolute
            .to_str()
            .filter(|text| !text.contains(char::is_control));
        let text = text.ok_or_else(|| {
            file_error(&path, "the path must be UTF-8 without control characters")
        })?;
        let directory = CredentialDirectory {
            user,
            path: text.trim_end_matches('/').to_owned(),
        };
        directory.check_origin()?;
        Ok(directory)
    }

    fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    fn header(&self) -> String {
        // In systemd's files, a final backslash would continue the comment.
        format!("# The credentials of the Caucus user {}.\n", self.user)
    }

    fn check_origin(&self) -> Result<(), Fatal> {
        let [env, ca] = ["env", "ca.crt"].map(|name| PathBuf::from(self.file(name)));
        let is_own = match fs::read(&env) {
            Ok(text) => text.starts_with(self.header().as_bytes()),
            // An interrupted command leaves `ca.crt`, which it writes first.
            Err(error) if error.kind() == ErrorKind::NotFound && ca.exists() => {
                certificates(&ca).is_ok_and(|all| all.iter().any(|der| is_secret_ca(der)))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => !["client.crt", "client.key"]
                .iter()
                .any(|name| Path::new(&self.file(name)).exists()),
            Err(error) => return Err(file_error(&env, error)),
        };
        let reason =
            "the directory has credentials of another user or program; choose another --dir";
        is_own
            .then_some(())
            .ok_or_else(|| file_error(self.path.as_ref(), reason))
    }

    pub(super) fn password_file(&self) -> PathBuf {
        self.file("password").into()
    }

    pub(super) fn password(&self) -> Result<Option<String>, Fatal> {
        let exists = self.password_file().exists();
        exists
            .then(|| first_line(&self.file("password")))
            .transpose()
    }

    /// Stores a password, unless the file exists. Of two concurrent commands, only one can therefore set a new password.
    pub(super) fn save_password(&self, password: &str) -> Result<(), Fatal> {
        if self.password()?.as_deref() == Some(password) {
            return Ok(());
        }
        self.create()?;
        let file = self.password_file();
        let created = StagedFile::new(&file, password).and_then(StagedFile::create);
        created.map_err(|error| file_error(&file, error))
    }

    fn create(&self) -> Result<(), Fatal> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.file(""));
        created.map_err(|error| file_error(self.path.as_ref(), error))
    }

    /// Prepares the files in the order of their replacement. A client keeps its previous certificate until the key and the
    /// certificate match, and `env` names only files that exist.
    pub(super) fn stage(
        &self,
        cas: &str,
        credential: &Credential,
        endpoints: &[String],
    ) -> Result<Vec<StagedFile>, Fatal> {
        self.create()?;
        let env = self.env(credential, endpoints);
        let mut files = vec![("ca.crt", cas)];
        if let Credential::Certificate(PemCredentials { chain, key }) = credential {
            files.extend([("client.key", key.as_str()), ("client.crt", chain.as_str())]);
        }
        files.push(("env", &env));
        let stage = |(name, text)| {
            let file = PathBuf::from(self.file(name));
            StagedFile::replacing(&file, text, MODE_MAX).map_err(|error| file_error(&file, error))
        };
        files.into_iter().map(stage).collect()
    }

    fn env(&self, credential: &Credential, endpoints: &[String]) -> String {
        let identity = match credential {
            Credential::Certificate(_) => [
                ("CERT", self.file("client.crt")),
                ("KEY", self.file("client.key")),
            ],
            Credential::Password(password) => [
                ("USER", self.user.to_owned()),
                ("PASSWORD", password.clone()),
            ],
        };
        let cluster = [
            ("ENDPOINTS", endpoints.join(",")),
            ("CACERT", self.file("ca.crt")),
        ];
        let line = |(name, value): (&str, String)| format!("CAUCUS_{name}={}\n", quoted(&value));
        self.header()
            + &cluster
                .into_iter()
                .chain(identity)
                .map(line)
                .collect::<String>()
    }

    pub(super) fn summary(&self, credential: &Credential, roles: &[String]) -> String {
        let files = match credential {
            Credential::Certificate(_) => "client.crt, client.key",
            Credential::Password(_) => "password",
        };
        let roles = if roles.is_empty() {
            "none".to_owned()
        } else {
            roles.join(", ")
        };
        format!(
            "Wrote ca.crt, {files} and env to {} for the user {} (roles: {roles}).\n\
             To act as that user:\n  set -a; . {}; set +a\n",
            self.path,
            self.user,
            quoted(&self.file("env"))
        )
    }
}

/// Quotes a value for a POSIX shell and for systemd's `EnvironmentFile`, which agree on double quotes.
pub(crate) fn quoted(value: &str) -> String {
    if value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/:,.-_@[]".contains(c))
    {
        return value.to_owned();
    }
    let escaped = |c: char| "\"\\$`".contains(c).then_some('\\').into_iter().chain([c]);
    format!(
        "\"{}\"",
        value.chars().flat_map(escaped).collect::<String>()
    )
}

/// Returns the text of `ca.crt`: the secret's current CA, and the operator's CAs. `own` can be an earlier `ca.crt`, whose
/// CA of a secret must not outlive a rotation.
pub(super) fn trusted_cas(secret: &Secret, own: Option<&Path>) -> Result<String, Fatal> {
    let own = own.map(certificates).transpose()?.unwrap_or_default();
    let own = own.iter().filter(|der| !is_secret_ca(der));
    Ok(own.fold(secret.client_ca().to_owned(), |text, der| text + &pem(der)))
}

fn certificates(file: &Path) -> Result<Vec<Vec<u8>>, Fatal> {
    let files = ClientFiles {
        ca: Some(file.to_owned()),
        ..ClientFiles::default()
    };
    let [cas, ..] = files.sections().map_err(Fatal::setup)?;
    Ok(cas.into_iter().map(|(_, der)| der).collect())
}

fn is_secret_ca(der: &[u8]) -> bool {
    der.windows(SECRET_CA_NAME.len())
        .any(|window| window == SECRET_CA_NAME)
}

fn pem(der: &[u8]) -> String {
    let lines: String = der
        .chunks(PEM_LINE_BYTES)
        .map(|chunk| STANDARD.encode(chunk) + "\n")
        .collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_every_quoted_value() {
        for value in [
            "https://[::1]:7400,https://a:1",
            "~/a b",
            "a'b\"c\\",
            "$HOME `id` #;*",
            "Zürich",
        ] {
            let script = format!("V={}\nprintf %s \"$V\"", quoted(value));
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            assert_eq!(output.unwrap().stdout, value.as_bytes());
        }
    }

    #[test]
    fn the_ca_file_keeps_the_operators_ca_and_drops_a_previous_one() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ca.crt");
        let mut secret = Secret::generate().unwrap();
        let text = secret.to_text();
        let (_, peer) = text.rsplit_once("-----BEGIN CERTIFICATE-----").unwrap();
        let (peer, _) = peer.split_once("-----END").unwrap();
        let other = format!("-----BEGIN CERTIFICATE-----{peer}-----END CERTIFICATE-----\n");
        fs::write(&file, secret.client_ca().to_owned() + &other).unwrap();
        secret.start_rotation().unwrap();
        assert_eq!(
            trusted_cas(&secret, Some(&file)).unwrap(),
            secret.client_ca().to_owned() + &other
        );
    }

    #[test]
    fn files_of_another_user_or_program_are_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        let open = |user, name| CredentialDirectory::open(user, Some(root.path().join(name)));
        let secret = Secret::generate().unwrap();
        let password = Credential::Password("p".to_owned());
        let files = open("app", "own")
            .unwrap()
            .stage(secret.client_ca(), &password, &[]);
        StagedFile::replace_all(files.unwrap()).unwrap();
        assert!(open("app", "own").is_ok());
        assert!(open("other", "own").is_err());
        fs::remove_file(root.path().join("own/env")).unwrap();
        assert!(open("app", "own").is_ok());
        for name in ["ca.crt", "client.key", "env"] {
            fs::create_dir(root.path().join(name)).unwrap();
            fs::write(root.path().join(name).join(name), "foreign").unwrap();
            assert!(open("app", name).is_err(), "{name}");
        }
    }
}
