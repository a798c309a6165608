//! A small deterministic fuzzer for tests of decoders.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// How many changed forms of each seed are tried, and how many inputs that are no form of any.
const ROUNDS: usize = 2000;
/// The longest input that is no form of a seed.
const RANDOM_BYTES_MAX: usize = 256;

/// Runs `body`, which panics when something is wrong, over the seeds, over changes of each, and over noise. What makes it
/// panic is printed.
pub fn run(seeds: &[Vec<u8>], body: impl Fn(&[u8])) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(7);
    for seed in seeds {
        check(seed, &body);
        for _ in 0..ROUNDS {
            let mut changed = seed.clone();
            for _ in 0..random.random_range(1..4) {
                change(&mut changed, seeds, &mut random);
            }
            check(&changed, &body);
        }
    }
    for _ in 0..ROUNDS {
        let length = random.random_range(0..RANDOM_BYTES_MAX);
        let noise: Vec<u8> = (0..length).map(|_| random.random()).collect();
        check(&noise, &body);
    }
}

fn check(input: &[u8], body: &impl Fn(&[u8])) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| body(input))) {
        eprintln!("the input was {input:?}");
        resume_unwind(panic);
    }
}

/// A flipped bit, an extreme number, a cut, or the end of another seed.
fn change(bytes: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Xoshiro256PlusPlus) {
    if bytes.is_empty() {
        bytes.push(random.random());
        return;
    }
    let at = random.random_range(0..bytes.len());
    match random.random_range(0..4) {
        0 => bytes[at] ^= 1 << random.random_range(0..8),
        1 => {
            let value = [0x00, 0x7f, 0x80, 0xff][random.random_range(0..4)];
            let end = bytes.len().min(at + [1, 2, 4, 8][random.random_range(0..4)]);
            bytes[at..end].fill(value);
        }
        2 => bytes.truncate(at),
        _ => {
            let other = &seeds[random.random_range(0..seeds.len())];
            let from = random.random_range(0..=other.len());
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}
