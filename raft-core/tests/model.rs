//! The formal model in `model/`: its small configurations hold, and every control fails.

use std::process::Command;

#[test]
#[ignore = "needs spin"]
fn small_configurations_hold_and_controls_fail() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/model/check");
    let output = Command::new(script).arg("small").output().expect("bash is installed");
    let [results, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{results}{errors}");
    let rows = include_str!("../model/configurations").lines().filter(|it| it.starts_with("small"));
    assert_eq!(results.lines().count(), rows.count(), "{results}");
}
