//! The layout of numbers, strings and collections. An integer below 251 takes one byte. A larger integer is a marker
//! byte that gives its size, followed by the value in little endian.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::{Invalid, Layout, Reader, SHARED_BYTES, Writer};
use crate::time::Duration;

const TWO_BYTES: u8 = 251;
const FOUR_BYTES: u8 = 252;
const EIGHT_BYTES: u8 = 253;

impl Layout for u64 {
    fn write(&self, out: &mut Writer) {
        if let Ok(byte) = u8::try_from(*self)
            && byte < TWO_BYTES
        {
            out.put(&[byte]);
        } else if let Ok(number) = u16::try_from(*self) {
            out.put(&[TWO_BYTES]);
            out.put(&number.to_le_bytes());
        } else if let Ok(number) = u32::try_from(*self) {
            out.put(&[FOUR_BYTES]);
            out.put(&number.to_le_bytes());
        } else {
            out.put(&[EIGHT_BYTES]);
            out.put(&self.to_le_bytes());
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(match u8::read(input)? {
            TWO_BYTES => u16::from_le_bytes(input.array()?).into(),
            FOUR_BYTES => u32::from_le_bytes(input.array()?).into(),
            EIGHT_BYTES => Self::from_le_bytes(input.array()?),
            byte if byte < TWO_BYTES => byte.into(),
            _ => return Err(Invalid),
        })
    }
}

/// Implements [`Layout`] for integer types that fit into `u64`, by encoding them as `u64`.
macro_rules! narrower {
    ($($type:ty),+) => {$(
        impl Layout for $type {
            fn write(&self, out: &mut Writer) {
                u64::try_from(*self).expect("the integer fits in 64 bits").write(out);
            }

            fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
                u64::read(input)?.try_into().map_err(|_| Invalid)
            }
        }
    )+};
}

narrower!(u16, u32, usize);

/// Uses zigzag encoding, so that small numbers of either sign are short: 0, -1, 1, -2 become 0, 1, 2, 3.
impl Layout for i64 {
    fn write(&self, out: &mut Writer) {
        ((self << 1) ^ (self >> 63)).cast_unsigned().write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let number = u64::read(input)?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }
}

impl Layout for i32 {
    fn write(&self, out: &mut Writer) {
        i64::from(*self).write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        i64::read(input)?.try_into().map_err(|_| Invalid)
    }
}

impl Layout for u8 {
    fn write(&self, out: &mut Writer) {
        out.put(&[*self]);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        input.array().map(|[byte]| byte)
    }
}

impl Layout for bool {
    fn write(&self, out: &mut Writer) {
        out.put(&[u8::from(*self)]);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        match u8::read(input)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Invalid),
        }
    }
}

impl Layout for f64 {
    fn write(&self, out: &mut Writer) {
        out.put(&self.to_le_bytes());
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        input.array().map(Self::from_le_bytes)
    }
}

impl<const N: usize> Layout for [f64; N] {
    fn write(&self, out: &mut Writer) {
        self.iter().for_each(|number| number.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let mut numbers = [0.0; N];
        for number in &mut numbers {
            *number = f64::read(input)?;
        }
        Ok(numbers)
    }
}

fn write_bytes(bytes: &[u8], out: &mut Writer) {
    bytes.len().write(out);
    out.put(bytes);
}

#[inline(never)]
fn write_large_value(value: &Bytes, out: &mut Writer) {
    match &mut out.shared {
        Some(shared) => shared.push((out.bytes.len(), value.clone())),
        None => out.put(value),
    }
}

fn read_bytes<'a>(input: &mut Reader<'a>) -> Result<&'a [u8], Invalid> {
    let length = usize::read(input)?;
    input.take(length)
}

impl Layout for Bytes {
    fn write(&self, out: &mut Writer) {
        self.len().write(out);
        if self.len() >= SHARED_BYTES {
            write_large_value(self, out);
        } else {
            out.put(self);
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        read_bytes(input).map(Self::copy_from_slice)
    }
}

impl Layout for String {
    fn write(&self, out: &mut Writer) {
        write_bytes(self.as_bytes(), out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        std::str::from_utf8(read_bytes(input)?).map(str::to_owned).map_err(|_| Invalid)
    }
}

impl Layout for Uuid {
    fn write(&self, out: &mut Writer) {
        write_bytes(self.as_bytes(), out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Self::from_slice(read_bytes(input)?).map_err(|_| Invalid)
    }
}

impl Layout for Duration {
    fn write(&self, out: &mut Writer) {
        self.as_secs().write(out);
        self.subsec_nanos().write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let (seconds, nanos) = (u64::read(input)?, u32::read(input)?);
        Self::from_secs(seconds).checked_add(Self::from_nanos(nanos.into())).ok_or(Invalid)
    }
}

impl Layout for IpAddr {
    fn write(&self, out: &mut Writer) {
        match self {
            Self::V4(ip) => {
                out.put(&[0]);
                out.put(&ip.octets());
            }
            Self::V6(ip) => {
                out.put(&[1]);
                out.put(&ip.octets());
            }
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        match u8::read(input)? {
            0 => input.array::<4>().map(|octets| Ipv4Addr::from(octets).into()),
            1 => input.array::<16>().map(|octets| Ipv6Addr::from(octets).into()),
            _ => Err(Invalid),
        }
    }
}

impl Layout for SocketAddr {
    fn write(&self, out: &mut Writer) {
        self.ip().write(out);
        self.port().write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(Self::new(IpAddr::read(input)?, u16::read(input)?))
    }
}

impl<T: Layout> Layout for Option<T> {
    fn write(&self, out: &mut Writer) {
        self.is_some().write(out);
        self.iter().for_each(|value| value.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(if bool::read(input)? { Some(T::read(input)?) } else { None })
    }
}

impl<T: Layout, E: Layout> Layout for Result<T, E> {
    fn write(&self, out: &mut Writer) {
        self.is_err().write(out);
        match self {
            Ok(value) => value.write(out),
            Err(error) => error.write(out),
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(if bool::read(input)? { Err(E::read(input)?) } else { Ok(T::read(input)?) })
    }
}

impl<T: Layout> Layout for Vec<T> {
    fn write(&self, out: &mut Writer) {
        self.len().write(out);
        self.iter().for_each(|value| value.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        (0..usize::read(input)?).map(|_| T::read(input)).collect()
    }
}

impl<K: Layout + Ord, V: Layout> Layout for BTreeMap<K, V> {
    fn write(&self, out: &mut Writer) {
        self.len().write(out);
        for (key, value) in self {
            key.write(out);
            value.write(out);
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        (0..usize::read(input)?).map(|_| Ok((K::read(input)?, V::read(input)?))).collect()
    }
}

impl<A: Layout, B: Layout> Layout for (A, B) {
    fn write(&self, out: &mut Writer) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

/// Implements [`Layout`] for smart pointers by encoding the value that they point to.
macro_rules! pointers {
    ($($pointer:ident),+) => {$(
        impl<T: Layout> Layout for $pointer<T> {
            fn write(&self, out: &mut Writer) {
                T::write(self, out);
            }

            fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
                T::read(input).map(Self::new)
            }
        }
    )+};
}

pointers!(Arc, Box);
