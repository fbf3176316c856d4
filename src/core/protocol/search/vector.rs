//! The options of a vector field, and the conversion of its elements to `f32`.

use half::{bf16, f16};

use super::arguments::{Arguments, keyword, name_of};
use super::errors::{self, SearchResult};

const DIMENSIONS_MAX: usize = 32_768;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    L2,
    InnerProduct,
    Cosine,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    F64,
    F32,
    F16,
    Bf16,
    I8,
    U8,
}

const ALGORITHMS: &[(&str, bool)] = &[("FLAT", false), ("HNSW", true)];
const METRICS: &[(&str, Metric)] = &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];
const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT64", Element::F64),
    ("FLOAT32", Element::F32),
    ("FLOAT16", Element::F16),
    ("BFLOAT16", Element::Bf16),
    ("INT8", Element::I8),
    ("UINT8", Element::U8),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VectorOptions {
    /// Whether it is `HNSW`, so that a search may miss a neighbour.
    pub is_approximate: bool,
    pub dimensions: usize,
    pub metric: Metric,
    element: Element,
    /// `EF_RUNTIME`: the least width of a search's beam.
    pub effort: usize,
    /// `M` and `EF_CONSTRUCTION`, as they were given.
    pub(super) links: usize,
    pub(super) construction_effort: usize,
}

impl VectorOptions {
    pub const DEGREE_MAX: usize = 64;

    /// The `M` with which its graph is built.
    pub fn degree(&self) -> usize {
        self.links.clamp(4, Self::DEGREE_MAX)
    }

    /// The same for `EF_CONSTRUCTION`. It is kept low, because each restart links all vectors again.
    pub fn construction_width(&self) -> usize {
        self.construction_effort.clamp(32, 100)
    }

    pub(super) fn parse(arguments: &mut Arguments<'_>) -> SearchResult<Self> {
        let is_approximate = arguments.choice("VECTOR", ALGORITHMS)?;
        let mut list = arguments.list("VECTOR")?;
        let mut element = None;
        let mut metric = None;
        let mut dimensions = 0;
        // Redis's defaults.
        let mut effort = 10;
        let mut links = 16;
        let mut construction_effort = 200;
        while let Some(word) = list.pop() {
            match &keyword(word)[..] {
                b"TYPE" => element = Some(list.choice("TYPE", ELEMENTS)?),
                b"DISTANCE_METRIC" => metric = Some(list.choice("DISTANCE_METRIC", METRICS)?),
                b"DIM" => dimensions = list.count("DIM")?,
                b"M" if is_approximate => links = list.count("M")?,
                b"EF_CONSTRUCTION" if is_approximate => construction_effort = list.count("EF_CONSTRUCTION")?,
                b"EF_RUNTIME" if is_approximate => effort = list.count("EF_RUNTIME")?,
                b"EPSILON" | b"INITIAL_CAP" | b"BLOCK_SIZE" => _ = list.amount("VECTOR")?,
                _ => return Err(errors::unsupported(word)),
            }
        }
        errors::check_limit(dimensions, DIMENSIONS_MAX, "dimensions")?;
        let (Some(element), Some(metric), 1..) = (element, metric, dimensions) else {
            return Err(errors::bad_argument("VECTOR", "TYPE, DISTANCE_METRIC and a positive DIM"));
        };
        Ok(Self { is_approximate, dimensions, metric, element, effort, links, construction_effort })
    }

    /// The names of its algorithm, element type and metric.
    pub(super) fn names(&self) -> [&'static str; 3] {
        [name_of(&self.is_approximate, ALGORITHMS), name_of(&self.element, ELEMENTS), name_of(&self.metric, METRICS)]
    }

    /// The arguments that [`Self::parse`] reads, separated by spaces.
    pub(super) fn canonical(&self) -> String {
        let Self { dimensions, effort, links, construction_effort, .. } = self;
        let [algorithm, element, metric] = self.names();
        let required = format!("TYPE {element} DIM {dimensions} DISTANCE_METRIC {metric}");
        if self.is_approximate {
            format!("{algorithm} 12 {required} M {links} EF_CONSTRUCTION {construction_effort} EF_RUNTIME {effort}")
        } else {
            format!("{algorithm} 6 {required}")
        }
    }

    pub const fn blob_bytes(&self) -> usize {
        let element_bytes = match self.element {
            Element::F64 => 8,
            Element::F32 => 4,
            Element::F16 | Element::Bf16 => 2,
            Element::I8 | Element::U8 => 1,
        };
        self.dimensions * element_bytes
    }

    /// Appends a blob's elements as little-endian `f32`. Returns `None` if it has the wrong length.
    pub fn put_blob(&self, blob: &[u8], out: &mut Vec<u8>) -> Option<()> {
        fn convert<const BYTES: usize>(blob: &[u8], out: &mut Vec<u8>, read: impl Fn([u8; BYTES]) -> f32) {
            out.extend(blob.as_chunks().0.iter().flat_map(|bytes| read(*bytes).to_le_bytes()));
        }
        (blob.len() == self.blob_bytes()).then(|| match self.element {
            Element::F32 => out.extend_from_slice(blob),
            Element::F64 => convert(blob, out, |bytes| f64::from_le_bytes(bytes) as f32),
            Element::F16 => convert(blob, out, |bytes| f16::from_le_bytes(bytes).to_f32()),
            Element::Bf16 => convert(blob, out, |bytes| bf16::from_le_bytes(bytes).to_f32()),
            Element::I8 => convert(blob, out, |bytes| i8::from_le_bytes(bytes).into()),
            Element::U8 => convert(blob, out, |[byte]| byte.into()),
        })
    }

    /// The value of a JSON number as an element, if it can be one.
    pub fn round(&self, number: f64) -> Option<f32> {
        match self.element {
            Element::F64 | Element::F32 => Some(number as f32),
            Element::F16 => Some(f16::from_f64(number).to_f32()),
            Element::Bf16 => Some(bf16::from_f64(number).to_f32()),
            Element::I8 => (f64::from(number as i8) == number).then_some(number as f32),
            Element::U8 => (f64::from(number as u8) == number).then_some(number as f32),
        }
    }
}
