//! The functions of RocksDB's C API that the binding does not wrap.

#![allow(
    unsafe_code,
    reason = "the binding has no wrappers for these functions"
)]

use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB, Env, Options};
use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;

/// Runs a call that reports its error through a string, and returns that string.
fn checked(call: impl FnOnce(*mut *mut c_char)) -> Result<(), String> {
    let mut error = null_mut();
    call(&raw mut error);
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: RocksDB has stored a terminated string, which the caller owns and must free.
    unsafe {
        let message = CStr::from_ptr(error).to_string_lossy().into_owned();
        ffi::rocksdb_free(error.cast());
        Err(message)
    }
}

/// Compacts the named tables into `level`, on the calling thread. RocksDB adds the tables that the key order requires.
/// Only closing the database can abort this call.
pub(super) fn compact_files<'a>(
    (db, family): (&DB, &ColumnFamily),
    names: impl Iterator<Item = &'a str>,
    level: usize,
    table_bytes: u64,
) -> Result<(), String> {
    let names: Result<Vec<_>, _> = names.map(CString::new).collect();
    let names = names.map_err(|error| error.to_string())?;
    let pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
    // SAFETY: the handles and the names outlive the call, and RocksDB accepts null for each of its outputs.
    checked(|error| unsafe {
        let options = ffi::rocksdb_compaction_options_create();
        ffi::rocksdb_compaction_options_set_output_file_size_limit(options, table_bytes);
        ffi::rocksdb_compact_files_cf(
            db.as_raw_ptr(),
            family.inner(),
            options,
            pointers.as_ptr(),
            pointers.len(),
            level as i32,
            0,
            null_mut(),
            null_mut(),
            null_mut(),
            error,
        );
        ffi::rocksdb_compaction_options_destroy(options);
    })
}

/// Changes the size of the WAL at which RocksDB flushes the memtables that pin it.
pub(super) fn set_wal_bytes_max(db: &DB, bytes: u64) -> Result<(), String> {
    let value = CString::new(bytes.to_string()).map_err(|error| error.to_string())?;
    let (keys, values) = ([c"max_total_wal_size".as_ptr()], [value.as_ptr()]);
    // SAFETY: each array holds one terminated string, and the database outlives the call.
    checked(|error| unsafe {
        ffi::rocksdb_set_db_options(db.as_raw_ptr(), 1, keys.as_ptr(), values.as_ptr(), error);
    })
}

/// After a compaction has run out of space, RocksDB admits another only if twice its input and a buffer are free. This
/// function removes that buffer, whose default is a memtable, so that a small step can run and clear the error.
pub(super) fn remove_compaction_buffer(options: &mut Options) -> Result<(), rocksdb::Error> {
    let env = Env::new()?;
    // SAFETY: the manager refers to the process's default environment, which outlives its handle `env`. The options take
    // their own reference to the manager.
    unsafe {
        let manager = ffi::rocksdb_sst_file_manager_create(env.as_raw_ptr());
        // Zero would select the default.
        ffi::rocksdb_sst_file_manager_set_compaction_buffer_size(manager, 1);
        ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
        ffi::rocksdb_sst_file_manager_destroy(manager);
    }
    Ok(())
}
