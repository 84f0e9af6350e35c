//! The result tables: the speed of each store, and its cost per operation.

use std::fs;
use std::time::Duration;

use crate::target::Measured;

/// A row is marked if other processes used at least this share of the machine.
const DISTURBED: f64 = 0.12;

/// A table column: a metric, and whether higher values are better.
struct Column {
    name: &'static str,
    more_is_better: bool,
    value: fn(&Measured) -> f64,
}

const SPEED: [Column; 4] = [
    Column { name: "operations a second", more_is_better: true, value: |it| it.rate },
    Column { name: "p50, ms", more_is_better: false, value: |it| millis(it.p50) },
    Column { name: "p99, ms", more_is_better: false, value: |it| millis(it.p99) },
    Column {
        name: "longest pause, ms",
        more_is_better: false,
        value: |it| millis(it.longest_pause),
    },
];

const COST: [Column; 4] = [
    Column { name: "CPU time, µs", more_is_better: false, value: |it| micros_each(it, it.cpu) },
    Column {
        name: "context switches",
        more_is_better: false,
        value: |it| it.switches as f64 / it.operations as f64,
    },
    Column {
        name: "bytes written per byte and node",
        more_is_better: false,
        value: |it| it.write_amplification,
    },
    Column {
        name: "CPU time of the callers, µs",
        more_is_better: false,
        value: |it| micros_each(it, it.client_cpu),
    },
];

/// The measurements, by row and store.
pub(crate) struct Results {
    stores: Vec<String>,
    rows: Vec<(String, Vec<Vec<Measured>>)>,
}

impl Results {
    pub(crate) fn new(stores: &[&str]) -> Self {
        Self { stores: stores.iter().map(ToString::to_string).collect(), rows: Vec::new() }
    }

    pub(crate) fn add(&mut self, row: &str, store: &str, measured: Measured) {
        let index = self.rows.iter().position(|(name, _)| name == row).unwrap_or_else(|| {
            self.rows.push((row.to_owned(), vec![Vec::new(); self.stores.len()]));
            self.rows.len() - 1
        });
        let runs = self.stores.iter().zip(&mut self.rows[index].1);
        runs.filter(|(name, _)| *name == store).for_each(|(_, runs)| runs.push(measured.clone()));
    }

    pub(crate) fn print(&self) {
        let stores = self.stores.join(" / ");
        let ratio =
            if self.stores.len() > 1 { " (how many times better the first is)" } else { "" };
        println!("\n{stores}{ratio}:\n");
        self.print_table(&SPEED);
        println!("\nWhat an operation costs, all nodes together, until they are idle again:\n");
        self.print_table(&COST);
        if self.rows.iter().any(|(_, stores)| is_disturbed(stores)) {
            println!("\n~ other programs used {} % of the machine or more", DISTURBED * 100.0);
        }
    }

    fn print_table(&self, columns: &[Column]) {
        let names: Vec<&str> = columns.iter().map(|column| column.name).collect();
        println!("| | {} |", names.join(" | "));
        println!("|---|{}", "---|".repeat(columns.len()));
        for (name, stores) in &self.rows {
            let cells: Vec<String> = columns.iter().map(|column| cell(column, stores)).collect();
            let mark = if is_disturbed(stores) { " ~" } else { "" };
            println!("| {name}{mark} | {} |", cells.join(" | "));
        }
    }
}

fn is_disturbed(stores: &[Vec<Measured>]) -> bool {
    stores.iter().flatten().any(|run| run.others >= DISTURBED)
}

/// Formats the median of each store's runs.
fn cell(column: &Column, stores: &[Vec<Measured>]) -> String {
    let values: Vec<f64> =
        stores.iter().map(|runs| median(runs.iter().map(column.value).collect())).collect();
    compared(&values, column.more_is_better)
}

/// Formats the values of one or two stores, with the factor by which the first is better.
pub(crate) fn compared(values: &[f64], more_is_better: bool) -> String {
    if values.iter().all(|value| *value < 0.005) {
        return "–".to_owned();
    }
    let shown: Vec<String> = values.iter().map(|value| rounded(*value)).collect();
    let mut cell = shown.join(" / ");
    if let [ours, theirs] = values {
        let ratio = if more_is_better { ours / theirs } else { theirs / ours };
        cell += &format!(" (**{}**)", rounded(ratio));
    }
    cell
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

/// Formats a value with at least three significant digits and a thousands separator.
pub(crate) fn rounded(value: f64) -> String {
    match value {
        1000.0.. => {
            let whole = value.round() as u64;
            format!("{},{:03}", whole / 1000, whole % 1000)
        }
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn micros_each(measured: &Measured, time: Duration) -> f64 {
    time.as_secs_f64() * 1e6 / measured.operations as f64
}

/// Prints the CPU and kernel version.
pub(crate) fn print_machine() {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name"));
    println!(
        "{} cores, {}; Linux {}",
        std::thread::available_parallelism().map_or(1, usize::from),
        model.map_or("", |model| model.trim_start_matches([' ', '\t', ':'])),
        read("/proc/sys/kernel/osrelease").trim(),
    );
}
