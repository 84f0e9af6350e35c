//! End-to-end tests with real processes.
//!
//! Each module covers one operational scenario. The binaries are built together with the tests; `tests::cluster` starts
//! them and cleans them up.

mod access;
mod backup;
mod bench;
mod client_library;
mod continuous_backup;
mod continuous_backup_s3;
mod coordination;
mod damage;
mod dev;
mod diagnosis;
mod divergence;
mod doctor;
mod etcd;
mod etcd_auth;
mod etcd_backup;
mod etcd_history;
mod etcd_leader_lost;
mod etcd_listeners;
mod etcd_locks;
mod etcd_restore;
mod fixture;
mod founding_scenario;
mod from_etcd;
mod front_end;
mod front_end_matrix;
mod full_disk;
mod guides;
mod history;
mod host_names;
mod import;
mod large_values;
mod members;
mod memory;
mod monitoring;
mod named_members;
mod old_leader;
mod own_ca;
mod permission_changes;
mod pki;
mod quota;
mod recovery;
mod refusals;
mod released_data;
mod restore;
mod rolling;
mod secrets;
mod secured;
mod secured_scenario;
mod service;
mod snapshot;
mod terminal;
mod tls;
mod tls_commands;
