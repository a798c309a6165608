//! A small deterministic fuzzer for tests of decoders.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// The number of mutations per seed, and of random inputs.
const ROUNDS: usize = 2000;
/// The maximum length of a random input.
const RANDOM_BYTES_MAX: usize = 256;

/// Runs `body` on the seeds, on mutations of each, and on random inputs. Prints the input that makes it panic.
pub fn run(seeds: &[Vec<u8>], body: impl Fn(&[u8])) {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
    for seed in seeds {
        check(seed, &body);
        for _ in 0..ROUNDS {
            let mut mutated = seed.clone();
            for _ in 0..rng.random_range(1..4) {
                mutate(&mut mutated, seeds, &mut rng);
            }
            check(&mutated, &body);
        }
    }
    for _ in 0..ROUNDS {
        let length = rng.random_range(0..RANDOM_BYTES_MAX);
        let noise: Vec<u8> = (0..length).map(|_| rng.random()).collect();
        check(&noise, &body);
    }
}

fn check(input: &[u8], body: &impl Fn(&[u8])) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| body(input))) {
        eprintln!("the input was {input:?}");
        resume_unwind(panic);
    }
}

/// Flips a bit, writes an extreme number, truncates, or splices in another seed's tail.
fn mutate(bytes: &mut Vec<u8>, seeds: &[Vec<u8>], rng: &mut Xoshiro256PlusPlus) {
    if bytes.is_empty() {
        bytes.push(rng.random());
        return;
    }
    let offset = rng.random_range(0..bytes.len());
    match rng.random_range(0..4) {
        0 => bytes[offset] ^= 1 << rng.random_range(0..8),
        1 => {
            let value = [0x00, 0x7f, 0x80, 0xff][rng.random_range(0..4)];
            let end = bytes.len().min(offset + [1, 2, 4, 8][rng.random_range(0..4)]);
            bytes[offset..end].fill(value);
        }
        2 => bytes.truncate(offset),
        _ => {
            let other = &seeds[rng.random_range(0..seeds.len())];
            let from = rng.random_range(0..=other.len());
            bytes.truncate(offset);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}
