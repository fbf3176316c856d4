//! Fallbacks for the Linux-specific file operations on other systems. The durability guarantees are the same.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::parent;

/// No direct I/O: writes go through the page cache, so they and their syncs take a quarter longer.
pub fn bypass_cache(_: &File) -> io::Result<bool> {
    Ok(false)
}

/// No preallocation: a full disk is detected only by a write.
pub fn reserve(_: &File, _: u64) -> io::Result<bool> {
    Ok(false)
}

/// No zeroing of ranges: the caller must write the zeros.
pub fn blank(_: &File, _: u64, _: u64) -> io::Result<bool> {
    Ok(false)
}

/// No preallocation: overwriting a file may fail halfway on a full disk.
///
/// # Errors
/// Never fails.
pub fn keep_room(_: &File, _: u64) -> io::Result<()> {
    Ok(())
}

/// Whether the file is mounted from a different file system than its directory. A mount from the same one is not detected, and such a
/// file cannot be replaced.
pub fn is_mounted(place: &Path) -> io::Result<bool> {
    Ok(std::fs::metadata(place)?.dev() != std::fs::metadata(parent(place))?.dev())
}

/// Only Linux can read a file without the risk of waiting.
pub fn read_cached(_file: &File, _offset: u64, _len: usize) -> Option<Vec<u8>> {
    None
}
