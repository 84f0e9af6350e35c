//! Tests for the key and value generators, including the detection of wrong values.

use lsm_table::rng::SplitMix64;

use super::data::{Values, key, shuffled, skewed};

#[test]
fn keys_are_sixteen_digits() {
    assert_eq!(&key(0), b"0000000000000000", "zero");
    assert_eq!(&key(1_234_567), b"0000000001234567", "seven digits");
}

#[test]
fn flipped_bit_fails_verification() {
    let values = Values::new(100, 3);
    let mut value = Vec::new();
    values.append(42, &mut SplitMix64::new(9), &mut value);
    assert_eq!(values.verified(&value), Some(42), "intact");
    for bit in 0..value.len() * 8 {
        value[bit / 8] ^= 1 << (bit % 8);
        assert_ne!(values.verified(&value), Some(42), "bit {bit} flipped");
        value[bit / 8] ^= 1 << (bit % 8);
    }
    assert_eq!(values.verified(&value[..99]), None, "cut");
}

#[test]
fn shuffle_is_a_permutation() {
    let mut all = shuffled(1000, &mut SplitMix64::new(1));
    assert!(!all.is_sorted(), "shuffled");
    all.sort_unstable();
    assert!(all.into_iter().eq(0..1000), "every number once");
}

#[test]
fn skewed_keys_follow_zipf() {
    let chosen = skewed(10_000, 20_000, &mut SplitMix64::new(1));
    let mut counts = vec![0_u32; 10_000];
    for number in chosen {
        counts[number as usize] += 1;
    }
    counts.sort_unstable_by(|a, b| b.cmp(a));
    // With exponent 0.99, the most popular of 10,000 keys gets about a tenth of all draws.
    assert!((1600..2600).contains(&counts[0]), "most popular: {}", counts[0]);
    let top: u32 = counts[..100].iter().sum();
    assert!(top > 9000, "the hundred most popular: {top}");
}
