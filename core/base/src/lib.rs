//! Building blocks shared by Lictor's state machines: [identifiers](id), [time] as a plain number, a [seeded random
//! generator](rng), [durations in Go's notation](duration), a [size-limited codec](codec), [limits on counters received
//! from peers](bounds), [connection limits](admission), [the decoding of text files](text_file), [the letter case
//! of names](case), [rules shared with clients](api), and [coverage marks](reach), [rare choices](rare) and
//! [described enums](described) for simulations. Nothing in this crate reads a clock or a disk, or calls the operating
//! system.

pub mod admission;
pub mod api;
pub mod bounds;
pub mod case;
pub mod codec;
pub mod described;
pub mod duration;
pub mod id;
pub mod rare;
pub mod reach;
pub mod rng;
pub mod text_file;
pub mod time;
