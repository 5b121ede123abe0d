//! The size of parts.

use futures::StreamExt as _;

use super::*;

/// A source that sends all entries in one chunk, as a node's own stream does for one large revision.
struct SingleChunkSource(FakeStore);

impl BackupSource for SingleChunkSource {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        Box::pin(async move {
            let mut contents = self.0.read(request).await?;
            let mut all = BytesMut::new();
            while let Some(chunk) = contents.entries.next().await {
                all.extend_from_slice(&chunk.unwrap());
            }
            contents.entries = futures::stream::iter([Ok(all.freeze())]).boxed();
            Ok(contents)
        })
    }
}

#[tokio::test]
async fn a_large_chunk_fills_several_parts() {
    let (_folder, place) = temporary();
    let mut source = SingleChunkSource(FakeStore::default());
    for number in 0..21 {
        source.0.put(number, vec![0; 1 << 20]);
    }
    let made = crate::create(&place, &source, &backup_options(false, None)).await;
    assert_eq!(made.unwrap().backups[0].parts.len(), 3);
    let found = restored(&place, RestorePoint::Latest, None).await;
    assert_eq!(found.unwrap().len(), 21);
}

#[tokio::test]
async fn an_oversized_part_is_read_up_to_the_size_in_its_manifest() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    let mut backup = advance(&place, &mut store, &backup_options(false, None)).await;
    let (mut entries, value) = (BytesMut::new(), Bytes::from(vec![0_u8; 1 << 20]));
    let count = ((crate::part::BYTES + caucus_api::backup::ENTRY_BYTES_MAX) >> 20) + 1;
    for revision in 1..=count as u64 {
        item(&Bytes::from_static(b"/a"), &value, revision).append(&mut entries);
    }
    let (file, bytes) = crate::part::pack((backup.id.as_str(), 1), &entries, None).unwrap();
    let refused = crate::part::unpack(&backup, &file, bytes.clone(), None);
    assert!(matches!(refused, Err(Error::Corrupt { .. })));
    backup.bytes = entries.len() as u64;
    let found = crate::part::unpack(&backup, &file, bytes, None);
    assert_eq!(found.unwrap().len(), count);
}
