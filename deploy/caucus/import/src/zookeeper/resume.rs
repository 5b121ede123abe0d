//! The state file of a ZooKeeper import, and its comparison with the source and the target.
//!
//! The first line names the source and the target, except in the file of an earlier release. Every other line has a path
//! and its versions, or `null` after a deletion.

use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use caucus_api::znode;
use caucus_cli::endpoints::{ApiRequest, Endpoints};
use caucus_cli::fatal::Fatal;
use caucus_http_types::kv::Page;
use caucus_sdk::encoded;
use http::{HeaderName, Method};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Args;
use super::source::{CONFIG_PATH, SourceTree, SourceZnode, shown};
use crate::state::replace_file;

/// The number of znodes that identify a source.
const OLDEST_MAX: usize = 64;

/// The versions of a copied znode: its `mzxid`, its ACL version, its child version, the number of copied children and its
/// `pzxid`. The file of an earlier release lacks the `pzxid` if the copy has lost its zxids, so all its znodes are rewritten.
/// A single number is the [`data_hash`] of a new znode whose write is unconfirmed.
pub(super) type ZnodeVersions = Vec<i64>;
pub(super) type CopiedZnodes = BTreeMap<String, ZnodeVersions>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct ResumeHeader {
    /// The servers or the data directory.
    source: String,
    /// The creation times of the oldest znodes. An ensemble has no ID, so they identify it under another address.
    oldest: BTreeMap<String, i64>,
    cluster: String,
    tree: String,
}

/// The state file of this run.
#[derive(Default)]
pub(super) struct ResumeFile {
    path: PathBuf,
    header: ResumeHeader,
    saved: Option<ResumeHeader>,
    /// The [`data_hash`] of each key in the target tree at the start of the run.
    found: HashMap<Bytes, i64>,
}

impl ResumeFile {
    /// Loads the znodes of earlier runs into `copied`.
    pub(super) async fn open(
        path: &Path,
        args: &Args,
        target: &Endpoints,
        copied: &mut CopiedZnodes,
    ) -> Result<ResumeFile, Fatal> {
        let root = znode::root(&args.into);
        let header = ResumeHeader {
            source: match &args.data_dir {
                Some(dir) => dir.display().to_string(),
                None => args.from.join(","),
            },
            oldest: BTreeMap::new(),
            cluster: cluster_id(target, &root).await?,
            tree: args.into.clone(),
        };
        let mut file = ResumeFile {
            path: path.to_owned(),
            header,
            ..ResumeFile::default()
        };
        *copied = file.load()?;
        if !copied.is_empty() {
            file.found = list_hashes(target, &root).await?;
            file.forget_unwritten(copied);
        }
        Ok(file)
    }

    fn refusal(&self, why: &str) -> Fatal {
        let name = self.path.display();
        Fatal::setup(format!(
            "{name}: {why}; a new import needs a different file and an empty tree"
        ))
    }

    fn load(&mut self) -> Result<CopiedZnodes, Fatal> {
        let text = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            text => text.map_err(|error| self.refusal(&error.to_string()))?,
        };
        let mut copied = CopiedZnodes::new();
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        // The last line may be truncated.
        for line in lines.filter(|line| line.ends_with(b"\n")) {
            match serde_json::from_slice::<(String, Option<ZnodeVersions>)>(line) {
                Ok((path, Some(versions))) => _ = copied.insert(path, versions),
                Ok((path, None)) => _ = copied.remove(&path),
                Err(_) => {
                    let header = serde_json::from_slice::<ResumeHeader>(line);
                    self.saved =
                        Some(header.map_err(|_| self.refusal("not an import state file"))?);
                }
            }
        }
        match &self.saved {
            Some(saved) if saved.cluster != self.header.cluster => {
                Err(self.refusal("the file belongs to another target cluster"))
            }
            Some(saved) if saved.tree != self.header.tree => {
                Err(self.refusal(&format!("the file belongs to the tree `{}`", saved.tree)))
            }
            Some(_) | None => Ok(copied),
        }
    }

    fn hash_in_target(&self, path: &str) -> Option<i64> {
        let key = znode::key(&znode::root(&self.header.tree), path.as_bytes());
        self.found.get(&key).copied()
    }

    /// Forgets the unconfirmed writes that have not happened, and the whole copy if the target has nothing of it.
    fn forget_unwritten(&self, copied: &mut CopiedZnodes) {
        copied.retain(|path, versions| {
            versions.len() != 1 || self.hash_in_target(path) == Some(versions[0])
        });
        let exists = |path: &String| self.hash_in_target(path).is_some();
        let has_remains = copied.keys().any(|path| !is_built_in(path) && exists(path));
        if !has_remains && !copied.keys().all(exists) {
            copied.clear();
        }
    }

    /// Fails if the import would continue the copy of another source, skip a znode that differs in the target, or
    /// overwrite another client's znode.
    pub(super) fn check(&self, copied: &CopiedZnodes, tree: &SourceTree) -> Result<(), Fatal> {
        if let Some(saved) = &self.saved
            && saved.source != self.header.source
            && !saved.oldest.is_empty()
            && !client_znodes(tree).any(|it| saved.oldest.get(&it.path) == Some(&it.stat.ctime))
        {
            return Err(self.refusal(&format!("the file belongs to the source {}", saved.source)));
        }
        for node in client_znodes(tree) {
            let found = self.hash_in_target(&node.path);
            let must_match = match copied.get(&node.path) {
                Some(versions) => versions.first() == Some(&node.stat.mzxid),
                None => found.is_some(),
            };
            if must_match && found != Some(data_hash(node.data.as_deref().unwrap_or_default())) {
                let path = shown(&node.path);
                return Err(self.refusal(&format!(
                    "the znode {path} is missing or different in the target"
                )));
            }
        }
        Ok(())
    }

    /// Replaces the file with the header and one line for each copied znode.
    pub(super) fn rewrite(
        &mut self,
        copied: &CopiedZnodes,
        tree: &SourceTree,
    ) -> Result<(), Fatal> {
        let mut znodes = Vec::from_iter(client_znodes(tree));
        znodes.sort_by_key(|node| node.stat.czxid);
        let oldest = znodes.iter().take(OLDEST_MAX);
        self.header.oldest = oldest.map(|it| (it.path.clone(), it.stat.ctime)).collect();
        let text = json_lines([&self.header]) + json_lines(copied).as_str();
        replace_file(&self.path, text.as_bytes())
    }

    pub(super) fn append(&self, entries: &[(String, Option<ZnodeVersions>)]) -> Result<(), Fatal> {
        let opened = std::fs::File::options().append(true).open(&self.path);
        opened
            .and_then(|mut file| file.write_all(json_lines(entries).as_bytes()))
            .map_err(|error| Fatal::failed(format!("{}: {error}", self.path.display())))
    }
}

pub(super) fn data_hash(data: &[u8]) -> i64 {
    let sum = digest(&SHA256, data);
    i64::from_be_bytes(std::array::from_fn(|at| sum.as_ref()[at]))
}

fn json_lines(values: impl IntoIterator<Item = impl Serialize>) -> String {
    values
        .into_iter()
        .map(|value| json!(value).to_string() + "\n")
        .collect()
}

fn is_built_in(path: &str) -> bool {
    ["/", "/zookeeper", "/zookeeper/quota", CONFIG_PATH].contains(&path)
}

fn client_znodes(tree: &SourceTree) -> impl Iterator<Item = &SourceZnode> {
    tree.znodes.iter().filter(|node| !is_built_in(&node.path))
}

/// The part of a response of etcd's JSON gateway that identifies the cluster.
#[derive(Deserialize)]
struct GatewayResponse {
    header: GatewayHeader,
}

#[derive(Deserialize)]
struct GatewayHeader {
    cluster_id: String,
}

/// Reads the ID from the header of an etcd response, which requires only read permission on the tree.
async fn cluster_id(target: &Endpoints, root: &[u8]) -> Result<String, Fatal> {
    let body = json!({ "key": STANDARD.encode(root) }).to_string();
    let request = ApiRequest::new(Method::POST, "/v3/kv/range".to_owned())
        .body(body)
        .repeatable();
    let response: GatewayResponse = target.send_for(&request).await?;
    Ok(response.header.cluster_id)
}

async fn list_hashes(target: &Endpoints, root: &[u8]) -> Result<HashMap<Bytes, i64>, Fatal> {
    let first = format!("/v1/kv?prefix={}", encoded(&String::from_utf8_lossy(root)));
    let (mut next, mut found) = (Some(first.clone()), HashMap::new());
    while let Some(path) = next {
        let complete = HeaderName::from_static(znode::COMPLETE_HEADER);
        let request = ApiRequest::new(Method::GET, path).header(complete, "true");
        let page: Page = target.send_for(&request.map_err(Fatal::failed)?).await?;
        for item in page.items {
            let data = match (&item.value64, item.value.get()) {
                (Some(binary), _) => STANDARD.decode(binary).map_err(Fatal::failed)?,
                (None, json) => {
                    let text = json.and_then(|it| serde_json::from_str::<String>(it).ok());
                    text.unwrap_or_default().into_bytes()
                }
            };
            found.insert(item.key.key.unwrap_or_default().into(), data_hash(&data));
        }
        next = page
            .cursor
            .map(|it| format!("{first}&cursor={}", encoded(&it)));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a tree with the empty znodes `/a` and `/b`.
    fn tree(ctime: i64) -> SourceTree {
        let mut tree = SourceTree::default();
        for path in ["/a", "/b"] {
            let mut node = SourceZnode {
                path: path.to_owned(),
                ..SourceZnode::default()
            };
            (node.stat.mzxid, node.stat.ctime) = (7, ctime);
            tree.znodes.push(node);
        }
        tree
    }

    /// Returns the file of an earlier release, with a target that has these empty znodes.
    fn earlier_file(dir: &Path, in_target: &[&str]) -> ResumeFile {
        let path = dir.join("state");
        let lines =
            "[\"/a\",[7,0,0,0]]\n[\"/b\",[7,0,0,0,8]]\n[\"/c\",[9,0,0,0]]\n[\"/c\",null]\n[\"/d";
        std::fs::write(&path, lines).unwrap();
        let keys = in_target
            .iter()
            .map(|it| znode::key(&znode::root(""), it.as_bytes()));
        ResumeFile {
            path,
            found: keys.map(|key| (key, data_hash(b""))).collect(),
            ..ResumeFile::default()
        }
    }

    #[test]
    fn a_file_without_a_header_is_checked_against_the_target() {
        let dir = tempfile::tempdir().unwrap();
        let resumed = |in_target: &[&str]| {
            let mut file = earlier_file(dir.path(), in_target);
            let mut copied = file.load().unwrap();
            file.forget_unwritten(&mut copied);
            file.check(&copied, &tree(1)).map(|()| copied.len())
        };
        assert_eq!(resumed(&["/a", "/b"]).unwrap(), 2);
        assert_eq!(resumed(&["/"]).unwrap(), 0);
        assert!(
            resumed(&["/a"])
                .unwrap_err()
                .message
                .contains("/b is missing")
        );
    }

    #[test]
    fn a_file_belongs_to_one_source_and_one_target() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = earlier_file(dir.path(), &["/a", "/b", "/written"]);
        let copied = file.load().unwrap();
        file.rewrite(&copied, &tree(1)).unwrap();
        let unconfirmed = |path: &str| (path.to_owned(), Some(vec![data_hash(b"")]));
        file.append(&["/written", "/lost"].map(unconfirmed))
            .unwrap();
        let mut copied = file.load().unwrap();
        file.forget_unwritten(&mut copied);
        assert_eq!(Vec::from_iter(copied.keys()), ["/a", "/b", "/written"]);

        file.header.source.push('x');
        assert!(file.check(&copied, &tree(1)).is_ok());
        assert!(file.check(&copied, &tree(2)).is_err());
        file.header.tree.push('x');
        assert!(file.load().unwrap_err().message.contains("to the tree"));
        file.header.cluster.push('x');
        assert!(file.load().unwrap_err().message.contains("another target"));
    }
}
