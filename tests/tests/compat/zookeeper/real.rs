//! A real standalone ZooKeeper server on its own port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use caucus_tests::process::ChildProcess;
use caucus_tests::wait::wait_for;
use caucus_tests::{ports, report_skip};
use tempfile::TempDir;

use crate::zookeeper::SUPER;

const LIMIT: Duration = Duration::from_secs(120);
/// Returns the class path of ZooKeeper and Curator. Reports a skip and returns `None` if the jars are missing.
pub(super) fn jars() -> Option<String> {
    jars_in("CAUCUS_TEST_ZOOKEEPER")
}

/// Returns the class path of the jars in the folder that `variable` names. `deploy/local/test` fetches the jars and
/// sets the variable.
pub(super) fn jars_in(variable: &str) -> Option<String> {
    let folder = std::env::var_os(variable).map(PathBuf::from);
    let folder = folder.filter(|folder| folder.join("done").exists());
    if folder.is_none() {
        report_skip(&format!(
            "{variable} names no folder of jars; `deploy/local/test --full` fetches them and sets it"
        ));
    }
    folder.map(|folder| folder.join("*").display().to_string())
}

/// A running ZooKeeper server.
pub(super) struct Server {
    port: u16,
    process: ChildProcess,
    // Dropped after the process.
    dir: TempDir,
}

impl Server {
    pub(super) fn start() -> Option<Server> {
        Server::start_with(&[])
    }

    /// Starts a server with Java system properties, each as `NAME=VALUE`.
    pub(super) fn start_with(properties: &[&str]) -> Option<Server> {
        let jars = jars()?;
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let port = ports::free_base(1);
        let file = dir.path().join("zoo.cfg");
        let configuration = format!(
            "tickTime=2000\nadmin.enableServer=false\n4lw.commands.whitelist=srvr\nextendedTypesEnabled=true\n\
             maxClientCnxns=0\ndataDir={}\nclientPort={port}\n",
            dir.path().join("data").display()
        );
        std::fs::write(&file, configuration).expect("failed to write the configuration file");
        let mut command = Command::new("setpriv");
        command
            .args([
                "--pdeathsig",
                "KILL",
                "java",
                "-Xmx256m",
                "-XX:+UseSerialGC",
            ])
            .arg(format!(
                "-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER}"
            ))
            .args([
                "-XX:TieredStopAtLevel=1",
                "-Dzookeeper.extendedTypesEnabled=true",
                "-cp",
                &jars,
            ])
            .args(properties.iter().map(|property| format!("-D{property}")))
            .arg("org.apache.zookeeper.server.ZooKeeperServerMain")
            .arg(&file)
            .stdin(Stdio::null());
        let server = Server {
            process: ChildProcess::start(command, dir.path(), "zookeeper"),
            port,
            dir,
        };
        wait_for("ZooKeeper", LIMIT, || server.serves().then_some(()));
        Some(server)
    }

    /// Kills the server, and returns the directory that contains its `dataDir`, named `data`.
    pub(super) fn kill(self) -> TempDir {
        drop(self.process);
        self.dir
    }

    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn serves(&self) -> bool {
        let mut answer = String::new();
        let response = TcpStream::connect(self.address()).and_then(|mut stream| {
            // A connection that arrives during startup never gets a response.
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            // `ruok` succeeds before the server accepts sessions.
            stream.write_all(b"srvr")?;
            stream.read_to_string(&mut answer)
        });
        response.is_ok() && answer.contains("Mode: standalone")
    }
}
