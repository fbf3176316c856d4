//! RESP2 and RESP3: parsing requests, writing replies, and finding the parts of a reply.

pub mod reply;
pub mod reply_scan;
pub mod request;
