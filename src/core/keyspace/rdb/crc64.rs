//! The RDB checksum: CRC-64 with the Jones polynomial, reflected, starting from zero. It processes 16 bytes per step,
//! because a value may be tens of megabytes and is verified while a log entry is applied.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub fn crc64(bytes: &[u8]) -> u64 {
    crc64_from(0, bytes)
}

/// Extends the checksum `sum` with more bytes.
pub fn crc64_from(sum: u64, bytes: &[u8]) -> u64 {
    // The library reflects the initial value, and `sum` is reflected already.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_value_is_that_of_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(b""), 0);
        let text = b"This is a test of the emergency broadcast system.";
        // Whole steps and single bytes agree.
        let by_bytes = text.iter().fold(0, |sum, byte| crc64_from(sum, &[*byte]));
        assert_eq!(crc64(text), by_bytes);
    }
}
