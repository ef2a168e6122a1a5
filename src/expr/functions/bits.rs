//! Bitwise operators on integers.

use super::Overload;
use super::kernel::{Int2, Int4, Int8, functions};

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "&"(a: Int2, b: Int2) -> Int2 { a & b }
        "&"(a: Int4, b: Int4) -> Int4 { a & b }
        "&"(a: Int8, b: Int8) -> Int8 { a & b }
        "|"(a: Int2, b: Int2) -> Int2 { a | b }
        "|"(a: Int4, b: Int4) -> Int4 { a | b }
        "|"(a: Int8, b: Int8) -> Int8 { a | b }
        "#"(a: Int2, b: Int2) -> Int2 { a ^ b }
        "#"(a: Int4, b: Int4) -> Int4 { a ^ b }
        "#"(a: Int8, b: Int8) -> Int8 { a ^ b }
        "~"(a: Int2) -> Int2 { !a }
        "~"(a: Int4) -> Int4 { !a }
        "~"(a: Int8) -> Int8 { !a }
        "<<"(a: Int2, by: Int4) -> Int2 { i32::from(a).wrapping_shl(by as u32) as i16 }
        "<<"(a: Int4, by: Int4) -> Int4 { a.wrapping_shl(by as u32) }
        "<<"(a: Int8, by: Int4) -> Int8 { a.wrapping_shl(by as u32) }
        ">>"(a: Int2, by: Int4) -> Int2 { i32::from(a).wrapping_shr(by as u32) as i16 }
        ">>"(a: Int4, by: Int4) -> Int4 { a.wrapping_shr(by as u32) }
        ">>"(a: Int8, by: Int4) -> Int8 { a.wrapping_shr(by as u32) }
    }
}
