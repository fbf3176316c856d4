//! Linux-specific file operations: direct I/O, preallocation, zeroing ranges, and detecting bind-mounted files.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, preadv2, retry_on_intr};

use super::{BlockBuffer, VolumeFile};

/// See [`VolumeFile::bypass_cache`].
pub fn bypass_cache(file: &File) -> io::Result<bool> {
    // Some file systems reject `O_DIRECT`, and others accept it but then fail the I/O.
    let read = || VolumeFile::read_at(file, 0, &mut BlockBuffer::new(1));
    match go_past_cache(file, true).and_then(|()| read()) {
        Ok(_) => Ok(true),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            go_past_cache(file, false)?;
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Preallocates `len` bytes and sets the length. Returns `false`, and changes nothing, if the file system cannot.
pub fn reserve(file: &File, len: u64) -> io::Result<bool> {
    fallocate(file, FallocateFlags::empty(), 0, len)
}

/// See [`VolumeFile::blank`].
pub fn blank(file: &File, from: u64, to: u64) -> io::Result<bool> {
    fallocate(file, FallocateFlags::ZERO_RANGE, from, to - from)
}

/// Preallocates this many bytes if the file system can, without changing the file's length.
///
/// # Errors
/// The disk is full, or the quota is exceeded.
pub fn keep_room(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => Err(error),
        _ => Ok(()),
    }
}

/// Whether the file is itself a mount point, in which case nothing can be renamed onto it.
pub fn is_mounted(place: &Path) -> io::Result<bool> {
    let path = CString::new(place.as_os_str().as_bytes())?;
    let mut found = MaybeUninit::<libc::statx>::zeroed();
    // SAFETY: the path is NUL-terminated, and the call only writes the given struct, for which all zeros is a valid value.
    let (result, found) = unsafe {
        (libc::statx(libc::AT_FDCWD, path.as_ptr(), 0, libc::STATX_TYPE, found.as_mut_ptr()), found.assume_init())
    };
    match result {
        0 => Ok(found.stx_attributes & libc::STATX_ATTR_MOUNT_ROOT as u64 != 0),
        _ => Err(io::Error::last_os_error()),
    }
}

fn go_past_cache(file: &File, past: bool) -> io::Result<()> {
    let flags = fcntl_getfl(file)?;
    Ok(fcntl_setfl(file, if past { flags | OFlags::DIRECT } else { flags - OFlags::DIRECT })?)
}

/// Returns `false` if the file system does not support the operation.
fn fallocate(file: &File, mode: FallocateFlags, from: u64, len: u64) -> io::Result<bool> {
    i64::try_from(from.max(len)).map_err(|_| ErrorKind::FileTooLarge)?;
    match retry_on_intr(|| rustix::fs::fallocate(file, mode, from, len)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Reads a range of a file if the page cache has all of it.
pub fn read_cached(file: &File, offset: u64, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    let read = preadv2(file, &mut [io::IoSliceMut::new(&mut bytes)], offset, ReadWriteFlags::NOWAIT);
    (read == Ok(len)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_read_returns_its_whole_range_or_nothing() {
        let file = tempfile::tempfile().unwrap();
        rustix::io::write(&file, b"abcd").unwrap();
        let probe = preadv2(&file, &mut [io::IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT);
        let is_supported = probe != Err(Errno::OPNOTSUPP);
        assert_eq!(read_cached(&file, 1, 3), is_supported.then(|| b"bcd".to_vec()));
        assert_eq!(read_cached(&file, 1, 4), None);
    }
}
