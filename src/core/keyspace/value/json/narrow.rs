//! The narrow floats in which Redis packs arrays of numbers. Here such a number is stored as Redis prints it.

use super::{Budget, DOCUMENT_BYTES_MAX, Json, JsonError, Number, number, string};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FloatType {
    F16,
    BF16,
    F32,
    F64,
}

impl FloatType {
    /// The nearest number of this type, which may be infinite. As in Redis, 16 bits are reached by way of 32.
    pub fn round(self, number: f64) -> f64 {
        let single = f64::from(number as f32);
        let (fraction_bits, exponent_max) = match self {
            Self::F64 => return number,
            Self::F16 if single.is_finite() => (10, 15),
            Self::BF16 if single.is_finite() => (7, 127),
            _ => return single,
        };
        let unit = libm::ilogb(single).max(1 - exponent_max) - fraction_bits;
        let rounded = libm::scalbn(libm::rint(libm::scalbn(single, -unit)), unit);
        if libm::ilogb(rounded) > exponent_max { f64::INFINITY } else { rounded }
    }

    /// The short decimal that Redis prints for a finite number of this type.
    pub fn shortest(self, exact: f64) -> f64 {
        match self {
            Self::F32 => ryu::Buffer::new().format_finite(exact as f32).parse().expect("it is a float"),
            Self::F16 | Self::BF16 if exact.fract() != 0.0 => {
                let magnitude = libm::floor(libm::log10(exact.abs())) as i32;
                let with_decimals = |decimals: i32| {
                    let digits = libm::round(exact * libm::pow(10.0, decimals.into()));
                    format!("{digits}e{}", -decimals).parse().expect("it is a float")
                };
                let mut candidates = (-magnitude..5 - magnitude).map(with_decimals);
                candidates.find(|it| self.round(*it).to_bits() == exact.to_bits()).unwrap_or(exact)
            }
            _ => exact,
        }
    }

    /// `FPHA`: rounds the numbers that each array starts with. They are short only if the array has nothing else.
    pub fn narrow(self, value: &Json, budget: &mut Budget) -> Result<Json, JsonError> {
        budget.scan(value.text_len())?;
        let text = value.text();
        let mut out = Vec::with_capacity(text.len());
        let mut at = 0;
        while at < text.len() {
            let end = if text[at] == b'"' { string::end_of(&text, at) } else { at + 1 };
            out.extend_from_slice(&text[at..end]);
            at = end + if text[at] == b'[' { self.write_numbers(&text[end..], &mut out, budget)? } else { 0 };
        }
        if out.len() > DOCUMENT_BYTES_MAX { Err(JsonError::TooLarge) } else { Ok(Json::of_text(out)) }
    }

    /// Returns the length of the leading numbers and their commas.
    fn write_numbers(self, text: &[u8], out: &mut Vec<u8>, budget: &mut Budget) -> Result<usize, JsonError> {
        let is_packed = text.iter().find(|byte| !b"0123456789+-.eE,".contains(byte)) == Some(&b']');
        let mut at = 0;
        while let Some(token) = number::token(&text[at..]) {
            budget.handle(3)?;
            let rounded = Number::of_token(&text[at..at + token.length]).map(|it| self.round(it.as_float()));
            let rounded = rounded.filter(|it| it.is_finite()).ok_or(JsonError::OutOfRange(self))?;
            Number::Float(if is_packed { self.shortest(rounded) } else { rounded }).write(out);
            at += token.length;
            if text[at] == b',' {
                out.push(b',');
                at += 1;
            }
        }
        Ok(at)
    }
}
