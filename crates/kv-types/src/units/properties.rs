//! Seeded property tests of the three parsers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::units::{duration, endpoints, show_duration, show_size, size};

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn durations_round_trip(seconds in 0..1_u64 << 37, shift in 0..37, nanos in 0..1_000_000_000_u32) {
        let value = Duration::new(seconds >> shift, nanos);
        prop_assert_eq!(duration(&show_duration(value)), Ok(value));
    }

    #[test]
    fn sizes_round_trip(bytes in 0..u64::MAX, shift in 0..64) {
        prop_assert_eq!(size(&show_size(bytes << shift)), Ok(bytes << shift));
    }

    #[test]
    fn fractional_sizes_are_exact(thousandths in 0..10_000_000_u64) {
        let number = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
        prop_assert_eq!(size(&format!("{number}k")), Ok(thousandths));
        prop_assert_eq!(size(&format!("{number}Gi")), Ok((thousandths << 30) / 1000));
    }

    #[test]
    fn decoration_does_not_change_an_address(
        ip: IpAddr,
        port in 1..=u16::MAX,
        scheme in "(https?://)?",
        end in "/?,? ?",
    ) {
        let address = SocketAddr::new(ip, port).to_string();
        let parsed = endpoints(&format!("{scheme}{address}{end}")).unwrap();
        prop_assert_eq!(parsed.len(), 1);
        prop_assert_eq!(&parsed[0].address, &address);
        prop_assert_eq!(parsed[0].requires_tls, scheme == "https://");
    }

    #[test]
    fn parsed_addresses_parse_to_themselves(text in "(https?://|unix:)?[a1:.%/@ \\[\\]é]{0,10}") {
        for endpoint in endpoints(&text).unwrap_or_default() {
            prop_assert_eq!(endpoint.requires_tls, text.starts_with("https://"));
            if !endpoint.address.starts_with("unix://") {
                prop_assert_eq!(&endpoints(&endpoint.address).unwrap()[0].address, &endpoint.address);
            }
        }
    }

    #[test]
    fn errors_quote_any_input(text in "([0-9]{0,45}[. \u{a0}]?[0-9]{0,45}(y|PiB|µ|\\PC)?){0,3}") {
        for error in [duration(&text).err(), size(&text).err()].into_iter().flatten() {
            prop_assert!(error.contains(&text), "{}", error);
        }
    }
}
