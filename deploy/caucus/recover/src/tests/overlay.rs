//! The overlay, compared with an engine that received the same writes.

use std::sync::Arc;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch};

use crate::overlay::Overlay;

/// Each key is absent or stored in the base, and then unchanged, overwritten with an empty value, or deleted.
#[test]
fn overlay_reads_like_an_engine() {
    let (base, expected) = (MemoryEngine::new(), MemoryEngine::new());
    let (mut stored, mut changes) = (WriteBatch::new(), WriteBatch::new());
    for key in 0..13u8 {
        if key % 2 == 0 {
            stored.put(Space::State, vec![key], vec![key]);
        }
        match key % 3 {
            0 => changes.delete(Space::State, vec![key]),
            1 => changes.put(Space::State, vec![key], Vec::new()),
            _ => {}
        }
    }
    base.write(stored.clone()).unwrap();
    expected.write(stored.clone()).unwrap();
    let scratch: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let [overlay, neighbor] = [1, 2].map(|id| Overlay::new(base.snapshot(), scratch.clone(), id));
    neighbor.write(stored).unwrap();
    overlay.write(changes.clone()).unwrap();
    expected.write(changes).unwrap();
    for key in 0..14u8 {
        assert_eq!(
            overlay.get(Space::State, &[key]),
            expected.get(Space::State, &[key])
        );
        for direction in [Direction::Forward, Direction::Reverse] {
            for (start, end) in [(&[][..], &[][..]), (&[2], &[10])] {
                let read = |reader: &dyn Reader| {
                    let mut scan = reader.scan(Space::State, start, end, direction).unwrap();
                    let mut pairs = Vec::from_iter(scan.next().unwrap());
                    scan.seek(&[key]);
                    pairs.extend(std::iter::from_fn(|| scan.next().unwrap()));
                    pairs
                };
                assert_eq!(read(&overlay), read(&expected), "{key} {direction:?}");
            }
        }
    }
}
