//! Decompresses files, detecting the format by its magic bytes. A truncated or corrupt file is an error, never an early end of file.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use anyhow::{Result, bail};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

const BUFFER_BYTES: usize = 256 << 10;
/// Enough bytes to recognize a tar archive.
const HEAD_BYTES: u64 = 262;
const TAR_MAGIC_AT: usize = 257;
/// What `zstd --long=31` needs.
const WINDOW_BYTES_MAX: u64 = 1 << 31;
/// Formats that are recognized but not supported.
const OTHERS: [(&[u8], &str); 8] = [
    (b"PK\x03\x04", "a zip archive"),
    (b"7z\xbc\xaf", "a 7-Zip archive"),
    (b"\x1f\x9d", "compressed by compress"),
    (b"\x89LZO", "compressed by lzop"),
    (b"LZIP", "compressed by lzip"),
    (b"\x5d\0\0", "compressed by lzma"),
    (b"\xff\x06\0\0sNaPpY", "compressed by Snappy"),
    (b"\x02\x21\x4c\x18", "compressed by lz4 in its legacy form"),
];

type Buffered<'a> = BufReader<Box<dyn Read + 'a>>;

/// A file's content, decompressed if necessary.
pub struct FileContent<'a> {
    /// The program that compressed it.
    pub packer: Option<&'static str>,
    /// The first bytes of the content.
    pub head: Vec<u8>,
    /// The whole content, including `head`.
    pub content: Buffered<'a>,
}

pub fn unpack<'a>(stored: impl Read + 'a) -> Result<FileContent<'a>> {
    let (head, stored) = peek(Box::new(stored))?;
    let (packer, content): (_, Box<dyn Read>) = match head[..] {
        [0x1f, 0x8b, ..] => ("gzip", Box::new(flate2::bufread::MultiGzDecoder::new(stored))),
        // pzstd starts with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => ("zstd", Box::new(Zstd::new(stored))),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => ("xz", Box::new(lzma_rust2::XzReader::new(stored, true))),
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', ..] => {
            ("bzip2", Box::new(bzip2::bufread::MultiBzDecoder::new(stored)))
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => ("lz4", Box::new(Lz4::new(stored))),
        _ => return checked(FileContent { packer: None, head, content: stored }),
    };
    let (head, content) = peek(Box::new(Explained { packer, content }))?;
    checked(FileContent { packer: Some(packer), head, content })
}

fn peek<'a>(mut read: Box<dyn Read + 'a>) -> io::Result<(Vec<u8>, Buffered<'a>)> {
    let mut head = Vec::new();
    read.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), BufReader::with_capacity(BUFFER_BYTES, Box::new(Cursor::new(head).chain(read)))))
}

fn checked(unpacked: FileContent<'_>) -> Result<FileContent<'_>> {
    let head = &unpacked.head;
    // The preceding field of a tar header is padded with zeros.
    if head.get(TAR_MAGIC_AT - 1..) == Some(b"\0ustar") {
        bail!("it is a tar archive: unpack it first");
    }
    if let Some((_, what)) = OTHERS.iter().find(|(magic, _)| head.starts_with(magic)) {
        bail!("it is {what}: unpack it first (gzip, zstd, xz, bzip2 and lz4 are read as they are)");
    }
    Ok(unpacked)
}

/// A reader that adds the compression format to error messages.
struct Explained<R> {
    packer: &'static str,
    content: R,
}

impl<R: Read> Read for Explained<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.content.read(bytes).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => io::Error::other(format!("what {} wrote is cut short or damaged ({error})", self.packer)),
        })
    }
}

/// A reader that turns end of file into an error. The lz4 decoder would mistake an end between two blocks for the end of the frame.
struct Endless<R>(R);

impl<R: Read> Read for Endless<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.0.read(bytes)? {
            0 if !bytes.is_empty() => Err(io::Error::other("its end is missing")),
            count => Ok(count),
        }
    }
}

/// Decodes concatenated lz4 frames.
struct Lz4<R: Read> {
    frames: lz4_flex::frame::FrameDecoder<Endless<R>>,
    has_ended: bool,
}

impl<R: Read> Lz4<R> {
    fn new(stored: R) -> Self {
        Self { frames: lz4_flex::frame::FrameDecoder::new(Endless(stored)), has_ended: false }
    }
}

impl<R: BufRead> Read for Lz4<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended && !bytes.is_empty() {
            match self.frames.read(bytes)? {
                0 => self.has_ended = self.frames.get_mut().0.fill_buf()?.is_empty(),
                count => return Ok(count),
            }
        }
        Ok(0)
    }
}

/// Decodes concatenated zstd frames, and verifies their checksums.
struct Zstd<R> {
    stored: R,
    frame: FrameDecoder,
    is_in_frame: bool,
}

impl<R: BufRead> Zstd<R> {
    fn new(stored: R) -> Self {
        let mut frame = FrameDecoder::new();
        frame.set_max_window_size(WINDOW_BYTES_MAX);
        Self { stored, frame, is_in_frame: false }
    }

    fn begin_frame(&mut self) -> io::Result<()> {
        let (mut magic, mut stored) = ([0; 4], Endless(&mut self.stored));
        stored.read_exact(&mut magic)?;
        if let [0x50..=0x5f, 0x2a, 0x4d, 0x18] = magic {
            let mut length = [0; 4];
            stored.read_exact(&mut length)?;
            return io::copy(&mut stored.take(u32::from_le_bytes(length).into()), &mut io::sink()).map(drop);
        }
        self.is_in_frame = true;
        self.frame.init(magic.chain(stored)).map_err(io::Error::other)
    }
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let frame = &mut self.frame;
            if !self.is_in_frame {
                if self.stored.fill_buf()?.is_empty() {
                    return Ok(0);
                }
                self.begin_frame()?;
            } else if frame.can_collect() > 0 {
                return frame.read(bytes);
            } else if !frame.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                frame.decode_blocks(Endless(&mut self.stored), one).map_err(io::Error::other)?;
            } else if frame.get_checksum_from_data().is_some_and(|sum| Some(sum) != frame.get_calculated_checksum()) {
                return Err(io::Error::other("its checksum does not match"));
            } else {
                self.is_in_frame = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"pontoon pontoon pontoon pontoon pontoon pontoon\n";
    /// The output of each compression program.
    #[rustfmt::skip]
    const PACKED: [(&str, &[u8]); 5] = [
        ("gzip", b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03+\xc8\xcf+\xc9\xcf\xcfS(\x20\x8e\xe6\x02\x00\xfe&\x10\x8d\
            0\x00\x00\x00"),
        ("zstd", b"(\xb5/\xfd\x04X}\x00\x00Hpontoon\x20\x0a\x01\x00V\x16.\xcd\x82\xc7\x8c"),
        ("xz", b"\xfd7zXZ\x00\x00\x04\xe6\xd6\xb4F\x02\x00!\x01\x16\x00\x00\x00t/\xe5\xa3\xe0\x00/\x00\x0f]\x008\x1b\
            \xca\x19\xdb\x85\xf4\xc6\xb7\x1a\xd5\xbc\xa4\x80\x00\x00\x00@\xfe\xcf$\xe6\x1bz\x9b\x00\x01+0\xee\
            x/p\x1f\xb6\xf3}\x01\x00\x00\x00\x00\x04YZ"),
        ("bzip2", b"BZh91AY&SY\xb0\x84\x82\xc3\x00\x00\x14\xd1\x80\x00\x10@\x00\x00\x01\xc4\x00\x20\x000\xc0\x04Tg\xa9\
            \xf1\xc1\x0d\x18d\xa1\xe1w$S\x85\x09\x0b\x08H,0"),
        ("lz4", b"\x04\x22M\x18d@\xa7\x12\x00\x00\x00\x8fpontoon\x20\x08\x00\x10Ptoon\x0a\x00\x00\x00\x00\xbe\xf6\x00\
            \xf6"),
    ];

    fn content(stored: &[u8]) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        unpack(stored)?.content.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn files_are_unpacked_also_one_behind_the_other() {
        for (packer, stored) in PACKED {
            assert_eq!(unpack(stored).unwrap().packer, Some(packer));
            assert_eq!(content(&stored.repeat(2)).unwrap(), TEXT.repeat(2), "{packer}");
            // Longer than the head, which is read apart.
            assert_eq!(content(&stored.repeat(9)).unwrap(), TEXT.repeat(9), "{packer}");
        }
        assert_eq!(content(&[b"\x50\x2a\x4d\x18\x02\0\0\0ab", PACKED[1].1].concat()).unwrap(), TEXT);
        assert_eq!(content(TEXT).unwrap(), TEXT);
    }

    #[test]
    fn no_cut_and_no_damage_goes_unnoticed() {
        for (packer, stored) in PACKED {
            // With fewer bytes it is not known for what it is.
            for at in 6..stored.len() {
                assert!(content(&stored[..at]).is_err(), "{packer}, {at} bytes");
                assert!(content(&[stored, &stored[..at]].concat()).is_err(), "{packer}, {at} more bytes");
                for bit in 0..8 {
                    let mut damaged = stored.to_vec();
                    damaged[at] ^= 1 << bit;
                    assert!(content(&damaged).ok().is_none_or(|content| content == TEXT), "{packer}, byte {at}");
                }
            }
        }
    }

    #[test]
    fn what_is_not_read_is_named() {
        assert!(content(b"PK\x03\x04").unwrap_err().to_string().starts_with("it is a zip archive"));
        let tar = [&[0; TAR_MAGIC_AT][..], b"ustar  "].concat();
        assert_eq!(content(&tar).unwrap_err().to_string(), "it is a tar archive: unpack it first");
    }
}
