//! `caucus import etcd`: a dry run fails where the import would, errors name the remedy, and backups respect the import.

use std::path::Path;

use caucus_etcd_wire::bolt::BoltLayout;
use caucus_tests::process::{command, feed, run_at};
use caucus_tests::{DevCluster, Options};

type BoltBucketPairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Writes an etcd snapshot with one user and a key `/key` whose successive values have these sizes.
fn snapshot(file: &Path, sizes: &[usize]) -> String {
    let version = |(size, revision): (&usize, u64)| {
        // An `mvccpb.KeyValue`: field 1 is the key, field 5 the value with its length as a varint.
        let mut pair = b"\x0a\x04/key\x2a".to_vec();
        pair.extend([0, 7].map(|shift| (size >> shift) as u8 | 0x80));
        pair.push((size >> 14) as u8);
        pair.resize(pair.len() + size, b'x');
        ([&revision.to_be_bytes()[..], b"_", &[0; 8]].concat(), pair)
    };
    let keys: BoltBucketPairs = sizes.iter().zip(2..).map(version).collect();
    let users: BoltBucketPairs = vec![(b"root".to_vec(), Vec::new())];
    let plan = BoltLayout::new(vec![("authUsers", &users), ("key", &keys)]);
    let mut out = std::fs::File::create(file).expect("failed to create the snapshot file");
    plan.write(&mut out).expect("failed to write the snapshot");
    file.display().to_string()
}

#[test]
fn a_dry_run_fails_where_the_import_would() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (dir, endpoints) = (cluster.dir(), cluster.endpoints());
    let import = |args: &str| run_at(&endpoints, &format!("import etcd {args}"));
    let large = snapshot(&dir.join("large.db"), &[2_000_000]);
    let good = snapshot(&dir.join("good.db"), &[2_000_000, 10]);
    let planned = import(&format!("--snapshot {good} --dry-run -o json")).json();
    assert_eq!(planned["keys"], 1, "{planned}");
    let imported = import(&format!("--snapshot {good} -o json")).json();
    assert_eq!(imported["users"], 1, "{imported}");
    for dry_run in ["", "--dry-run"] {
        let import = |args: &str| import(&format!("--snapshot {args} {dry_run}"));
        import(&large).fails(1, &["`/key`", "2000000 bytes"]);
        import(&good).fails(1, &["already contains keys"]);
        import(&format!("{good} --prefix /none")).fails(2, &["no keys with the prefix"]);
    }

    import(&format!("--snapshot {}", dir.display())).fails(2, &["member/snap/db"]);
    for (format, start) in [("zip", &b"PK\x03\x04"[..]), ("gzip", b"\x1f\x8b\x08")] {
        let file = dir.join(format);
        std::fs::write(&file, start).expect("failed to write the file");
        import(&format!("--snapshot {}", file.display())).fails(2, &[format, "unpack"]);
    }

    // The cluster itself acts as the source etcd. The value fits the HTTP API's limit, but together with its key it
    // exceeds etcd's request size limit.
    let value = vec![b'x'; caucus_api::limits::VALUE_BYTES_MAX];
    let put = format!("kv put /too/large - --endpoints {endpoints}");
    feed(&mut command(&put), &value).succeeds();
    run_at(&endpoints, "user set ann --new-password secret").succeeds();
    let from = format!("--from {endpoints} --dry-run");
    import(&from).assert_stderr(1, &["`/too/large`", "limit"]);
    import(&format!("{from} --prefix /key"))
        .assert_stderr(0, &["users and roles are not imported"]);
}

#[test]
fn an_import_ends_the_backup_chain_and_pauses_backups_until_it_is_complete() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (folder, endpoints) = (cluster.dir().join("saved"), cluster.endpoints());
    let create = format!("backup create {} -o json", folder.display());
    // The cluster itself acts as the source etcd. The large value exceeds etcd's request size limit.
    let import = format!("import etcd --from {endpoints}");
    let value = vec![b'x'; caucus_api::limits::VALUE_BYTES_MAX];
    let put = format!("kv put /too/large - --endpoints {endpoints}");
    feed(&mut command(&put), &value).succeeds();
    run_at(&endpoints, "kv put /small 1").succeeds();
    run_at(&endpoints, &create).succeeds();

    run_at(&endpoints, &import).assert_stderr(1, &["could not be copied", "--abandon"]);
    run_at(&endpoints, &create).fails(1, &["unfinished"]);
    run_at(&endpoints, "kv del /too/large").succeeds();
    run_at(&endpoints, &import).succeeds();
    assert_eq!(run_at(&endpoints, &create).json()[0]["kind"], "full");
}

#[test]
fn a_resume_file_hides_neither_another_target_nor_a_failed_key() {
    let clusters = [(); 2].map(|()| DevCluster::start(Options::nodes(1)));
    let (source, other) = (clusters[0].endpoints(), clusters[1].endpoints());
    let file = clusters[0].dir().join("copy.state");
    let import = format!("import etcd --from {source} --resume {}", file.display());
    run_at(&source, "kv put /small 1").succeeds();
    run_at(&other, "kv put /unrelated 1").succeeds();
    run_at(&source, &import).succeeds();
    run_at(&other, &import).assert_stderr(2, &["another target"]);

    // The file of an earlier release ends before the target.
    let text = std::fs::read_to_string(&file).expect("a state file");
    let (earlier, _) = text.split_once(",\"target\"").expect("a target");
    std::fs::write(&file, earlier.to_owned() + "}").expect("failed to write");
    run_at(&other, &import).assert_stderr(2, &["`/small`"]);
    run_at(&source, &import).succeeds();

    std::fs::remove_file(&file).expect("failed to delete");
    let value = vec![b'x'; caucus_api::limits::VALUE_BYTES_MAX];
    let put = format!("kv put /too/large - --endpoints {source}");
    feed(&mut command(&put), &value).succeeds();
    for _ in 0..2 {
        run_at(&other, &import).assert_stderr(1, &["could not be copied"]);
    }
}
