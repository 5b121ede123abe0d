//! Compiles the protobuf definitions without protoc.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["shard.proto", "placement.proto"], ["proto"])?;
    prost_build::Config::new()
        .bytes(["."])
        // These fields are large and rarely set.
        .boxed("caucus.placement.Response.body.operation_result")
        .boxed("caucus.placement.Response.body.reported")
        .boxed("caucus.placement.Response.body.consistency")
        .boxed("caucus.shard.Request.early_grant")
        .boxed("caucus.shard.Request.read_mark")
        .boxed("caucus.shard.Reply.early_grant")
        .boxed("caucus.shard.Reply.read_mark")
        .boxed("caucus.shard.Reply.body.request_page")
        .boxed("caucus.shard.MovedChange.commit")
        .boxed("caucus.shard.Record.znode")
        .boxed("caucus.shard.Record.directory")
        .boxed("caucus.shard.Directory.journal")
        .boxed("caucus.shard.Followed.undecided")
        .boxed("caucus.shard.Found.beside")
        .boxed("caucus.shard.Listed.beside")
        .compile_fds(files)?;
    Ok(())
}
