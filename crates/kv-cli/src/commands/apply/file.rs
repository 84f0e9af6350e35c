//! Reads the files, and lets later ones override earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use crate::formats::has_telling_name;
use bytes::Bytes;
use kv_client::KEY_BYTES_MAX;
use kv_formats::jsonl::lines::{self, Lines};
use kv_types::units::counted;

use crate::args::{Apply, KeyForm, Layout, Lists, Reading};
use crate::commands::lists::full_key;
use crate::commands::steps::is_skipped;
use crate::failure::Failure;
use crate::formats::{self, Collection, EMPTY_MAP_FIX, Entry, Item, LAYOUT_FIX, Stop};
use crate::output::{Print as _, cell, narrate};

/// The limits of all files together, which are held in memory. They exceed those of a transaction, since only changes are written.
const KEYS_MAX: usize = 1_000_000;
const BYTES_MAX: usize = 64 << 20;

/// The amount of data that has been read.
#[derive(Default)]
pub(in crate::commands) struct Size {
    keys: usize,
    bytes: usize,
}

impl Size {
    /// Counts a key, and fails beyond the limits.
    pub(in crate::commands) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        self.keys += 1;
        self.bytes += key.len() + value.len();
        if self.keys > KEYS_MAX || self.bytes > BYTES_MAX {
            return Err(format!("apply reads at most a million keys and {} MiB", BYTES_MAX >> 20));
        }
        Ok(())
    }
}

/// The content of one or more files, with full keys.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) entries: BTreeMap<Bytes, Bytes>,
    /// The keys that had a lease when they were exported. They are neither written nor pruned.
    pub(super) leased: BTreeSet<Bytes>,
    collections: BTreeMap<Bytes, Collection>,
    /// The entries that are lists.
    json_lists: BTreeSet<Bytes>,
    /// The name of a file whose keys all start with the prefix.
    pub(super) prefixed_file: Option<String>,
}

impl Wanted {
    /// Returns the names of all lists.
    pub(super) fn lists(&self) -> BTreeSet<Bytes> {
        let split = self.collections.iter().filter(|(_, kind)| **kind == Collection::List);
        let whole = self.json_lists.iter().filter(|name| self.entries.contains_key(*name));
        split.map(|(name, _)| name).chain(whole).cloned().collect()
    }

    /// Merges the maps of a later file into these. Its lists and values replace whatever had their name.
    fn override_with(&mut self, later: Self) {
        for (name, kind) in &later.collections {
            // An export has `a` beside the map `a/` if both exist.
            if !self.collections.contains_key(&children(name).start) {
                self.entries.remove(name);
            }
            if *kind == Collection::List || self.collections.get(name) == Some(&Collection::List) {
                self.remove_children(name);
            }
        }
        for name in later.entries.keys() {
            self.json_lists.remove(name);
            if self.collections.remove(name).is_some() {
                self.remove_children(name);
            }
        }
        self.entries.extend(later.entries);
        self.json_lists.extend(later.json_lists);
        self.leased.extend(later.leased);
        self.collections.extend(later.collections);
    }

    fn remove_children(&mut self, name: &[u8]) {
        self.entries.extract_if(children(name), |_, _| true).for_each(drop);
        self.collections.extract_if(children(name), |_, _| true).for_each(drop);
    }

    /// Treats the maps that no file has filled like the empty maps of a single file.
    fn settle_empty_maps(&mut self, args: &Apply) -> Result<(), Failure> {
        for (name, kind) in self.collections.iter().rev() {
            if *kind == Collection::List || self.entries.range(children(name)).next().is_some() {
                continue;
            }
            let problem = format!("no file gives the map \"{}\" a value", cell(name));
            let written =
                if args.keys == Some(KeyForm::Full) { name } else { &name[args.prefix.len()..] };
            match formats::layout(&args.reading, written)
                .map_err(|stop| stop.into_failure("the files"))?
            {
                Layout::Known(Lists::Keys) | Layout::Shared(Lists::Keys) => {
                    return Err(Failure::usage(problem, EMPTY_MAP_FIX));
                }
                // Its fields were all skipped.
                _ if *kind == Collection::Map => {}
                Layout::Known(Lists::Json) | Layout::Shared(Lists::Json) => {
                    self.entries.insert(name.clone(), "{}".into());
                }
                Layout::Likely(_) | Layout::Unknown => {
                    return Err(Failure::usage(problem, LAYOUT_FIX));
                }
            }
        }
        Ok(())
    }
}

/// Returns the range of the keys in a map or a list.
fn children(name: &[u8]) -> Range<Bytes> {
    let name = name.trim_suffix(b"/");
    let [start, end] = [b'/', b'/' + 1].map(|last| [name, &[last]].concat().into());
    start..end
}

/// Reads all files. Blocks.
pub(super) fn load(args: &Apply) -> Result<Wanted, Failure> {
    if args.reading.skip_bad {
        let hint = "correct the file, or use `kvctl import --skip-bad`";
        return Err(Failure::usage(
            "apply takes a whole file, and cannot skip its invalid lines",
            hint,
        ));
    }
    let (mut wanted, mut sizes) = (Wanted::default(), Default::default());
    for path in &args.files {
        let name = lines::name(path);
        let file = read(path, args, &mut sizes).map_err(|stop| stop.into_failure(&name))?;
        let is_empty = file.entries.is_empty() && file.collections.is_empty();
        let doubled = args.prefix.repeat(2);
        if !file.entries.is_empty()
            && file.entries.keys().all(|it| it.starts_with(doubled.as_bytes()))
        {
            wanted.prefixed_file = Some(name.clone());
        }
        wanted.override_with(file);
        // A failed download or template leaves an empty file, which must neither pass a check nor prune everything.
        if is_empty || wanted.entries.is_empty() {
            let hint =
                "check the step that produces it; to delete all keys, use `kvctl del --prefix`";
            return Err(Failure::usage(format!("{name} has no keys"), hint));
        }
    }
    if args.files.len() > 1 {
        wanted.settle_empty_maps(args)?;
    }
    Ok(wanted)
}

fn read(path: &Path, args: &Apply, [entries, collections]: &mut [Size; 2]) -> Result<Wanted, Stop> {
    const SPLIT: &str = "split the file, or use `kvctl import`";
    let stop =
        |place, reason, hint: &str| Stop::Unreadable { place, reason, hint: hint.to_owned() };
    let prefix = &args.prefix;
    let full = |key: &Bytes| full_key(prefix, args.keys, key);
    // If some of the files need the option, it is not meant for the others.
    let is_for_others = has_telling_name(path) && !args.files.iter().all(|it| has_telling_name(it));
    let (format, is_layer) = (args.reading.format.filter(|_| !is_for_others), args.files.len() > 1);
    let options = Reading { format, is_strict: true, is_layer, ..args.reading.clone() };
    let mut file = Wanted::default();
    let reader = Lines::open(path).map_err(Stop::Io)?.into_reader();
    formats::read(reader, path, &options, &mut |item| {
        match item {
            Item::Entry(place, Entry { lost: Some(_), .. }) | Item::LostAccess(place, _) => {
                return Err(Stop::at_place(
                    place,
                    "this is a list of lost writes",
                    "use `kvctl import`, which keeps newer writes",
                ));
            }
            Item::Entry(place, Entry { key, value, lease, .. }) => {
                entries.add(&key, &value).map_err(|reason| stop(Some(place), reason, SPLIT))?;
                if is_skipped(&key, lease, false) {
                    file.leased.insert(full(&key));
                    return Ok(());
                }
                let key = full(&key);
                let invalid = |problem: String, hint| {
                    Err(stop(Some(place), format!("\"{}\" {problem}", cell(&key)), hint))
                };
                if !key.starts_with(prefix.as_bytes()) {
                    return invalid(
                        format!("does not start with {prefix}"),
                        "remove the key, or omit --keys full",
                    );
                }
                if key.len() > KEY_BYTES_MAX {
                    return invalid(
                        format!("is longer than {KEY_BYTES_MAX} bytes"),
                        "shorten the key",
                    );
                }
                file.entries.insert(key, value);
            }
            Item::Collection(_, name, Collection::JsonList) => {
                file.json_lists.insert(full(&name));
            }
            Item::Collection(_, name, kind) if options.is_layer || kind == Collection::List => {
                collections.add(&name, &[]).map_err(|reason| stop(None, reason, SPLIT))?;
                file.collections.extend(
                    Some((full(&name), kind)).filter(|it| it.0.starts_with(prefix.as_bytes())),
                );
            }
            Item::Collection(..) => {}
            Item::Deletion(place, _) => {
                return Err(stop(Some(place), "it deletes a key".to_owned(), "use `kvctl import`"));
            }
            Item::Invalid { place, reason, fix } => return Err(stop(Some(place), reason, fix)),
            Item::Warning(warning, place, text) => {
                warning.print(format!("{} {place}: {text}", lines::name(path)));
            }
        }
        Ok(())
    })?;
    if !file.leased.is_empty() {
        narrate(&format!(
            "skipping {} that had a lease, and would never expire",
            counted(file.leased.len() as u64, "key")
        ));
    }
    Ok(file)
}
