//! Runs each target on its seeds, which include the inputs that have found bugs, and on a few mutations of them.

use std::{fs, path::Path};

use rand_pcg::{Pcg64, rand_core::Rng as _};

const MUTATIONS: usize = 200;

fn run(name: &str, target: fn(&[u8]) -> bool) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(name);
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    let seeds: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    for (file, seed) in files.iter().zip(&seeds) {
        let is_invalid = file.file_name().unwrap().to_str().unwrap().starts_with("invalid");
        assert_eq!(target(seed), !is_invalid, "{}", file.display());
    }
    let mut random = Pcg64::new(0, 0);
    for seed in seeds.iter().cycle().take(MUTATIONS) {
        let (mut input, [byte, ..]) = (seed.clone(), random.next_u32().to_le_bytes());
        input[random.next_u32() as usize % seed.len()] = byte;
        target(&input);
    }
}

macro_rules! targets {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            run(stringify!($name), fuzz::$name);
        }
    )*};
}

targets!(native_frames grpc_bodies json_bodies etcd_database etcd_wal snapshot_file backup_files imports);
