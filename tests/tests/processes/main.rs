//! Four real processes: what a newcomer does by hand, done by a program.
//!
//! Every module is a story of operating the cluster. The processes are the programs themselves, built
//! together with these tests; see `tests::cluster` for how they are started and never left behind.

mod access;
mod backup;
mod bench;
mod coordination;
mod damage;
mod dev;
mod diagnosis;
mod divergence;
mod doctor;
mod etcd;
mod etcd_backup;
mod etcd_history;
mod etcd_leader_lost;
mod fixture;
mod founding_scenario;
mod from_etcd;
mod full_disk;
mod host_names;
mod import;
mod members;
mod monitoring;
mod old_leader;
mod quota;
mod recovery;
mod refusals;
mod released_data;
mod restore;
mod rolling;
mod secrets;
mod service;
mod snapshot;
mod terminal;
mod tls;
