//! An owned copy of a key or a member, which allocates only if it is long.

/// The longest key stored inline.
const INLINE_BYTES_MAX: usize = 22;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Boxed(Box<[u8]>),
}

impl Key {
    pub fn new(key: &[u8]) -> Self {
        if key.len() > INLINE_BYTES_MAX {
            return Self(Form::Boxed(key.into()));
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..key.len()].copy_from_slice(key);
        Self(Form::Inline { len: key.len() as u8, bytes })
    }

    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Form::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Form::Boxed(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_all_lengths_come_back() {
        for length in [0, 1, 21, 22, 23, 24, 300] {
            let bytes = vec![b'k'; length];
            assert_eq!(Key::new(&bytes).as_bytes(), bytes);
        }
    }
}
