//! The examples in the help and the manual pages. `tests/tests/kvctl/examples.md` runs all of them.

/// Returns the examples of a command such as `lease grant`, each with its comment.
pub(super) fn of(command: &str) -> impl Iterator<Item = &'static str> + use<> {
    let mut sections = EXAMPLES.split("\n[");
    let section = sections.find_map(|it| it.strip_prefix(command)?.strip_prefix("]\n"));
    section.into_iter().flat_map(|it| it.trim_end().split("\n\n"))
}

/// A section for each command, with a paragraph for each example. A command without a section shows the first example of each
/// of its subcommands.
const EXAMPLES: &str = r#"
[]
# Store a value, and read it
kvctl put app/mode live
kvctl get app/mode

# Check the health of a cluster
kvctl --endpoints 10.0.0.1:3331 status

[put]
# Store a value
kvctl put app/limit 100

# Change it only if nobody else has
kvctl put app/limit 200 --if-value 100

# Store a key that expires
kvctl put workers/7 up --ttl 5m

[get]
# Print a value
kvctl get app/limit

# Print it as it was at revision 3, with its metadata
kvctl get app/limit --at 3 -o json

[del]
# Delete one key
kvctl del workers/7

# Delete all keys under tmp/
kvctl del --prefix tmp/

[range]
# List the keys under app/, with their values
kvctl range app/

# Count the keys from a up to, but not including, m
kvctl range --from a --to m --count

[edit]
# Edit a value
kvctl edit app/mode

[txn]
# Take a job, or show who has it
printf '%s\n' 'if jobs/1 absent' 'then put jobs/1 mine' 'else get jobs/1' | kvctl txn

[watch]
# Print the keys under app/, and then every change
kvctl watch --prefix app/ --initial

# Print the changes to one key, starting with revision 3
kvctl watch app/limit --since 3

[lease grant]
# Create a lease, and store a key that expires with it
lease=$(kvctl lease grant 5m)
kvctl put workers/7 up --lease "$lease"

[lease keepalive]
# Renew lease 4711 once
kvctl lease keepalive 4711

[lease attach]
# Let an existing key expire with lease 4711
kvctl lease attach 4711 workers/7

[lease revoke]
# End lease 4711, and delete its keys
kvctl lease revoke 4711

[lease list]
# Show when each lease expires
kvctl lease list

[lock]
# Run a script on one machine at a time
kvctl lock nightly -- ./report.sh

# Lock with permissions only on nightly/, and give up after a minute
kvctl lock --etcd nightly --wait 1m -- ./report.sh

[locks]
# Show who holds each lock, and who waits
kvctl locks

[locks break]
# Take a lock away from a holder that hangs
kvctl locks break nightly

[log]
# Show the history of a key
kvctl log app/limit

# Show who changed what under app/ in the last ten minutes
kvctl log --prefix app/ --since 10m

[diff]
# Compare revisions 3 and 4
kvctl diff 3 4

# Show the net changes under app/ in the last ten minutes
kvctl diff --prefix app/ --since 10m

[revert]
# Preview undoing all changes from revision 4 on
kvctl revert --since 4 --dry-run

# Return the keys under app/ to revision 3
kvctl revert --prefix app/ --to 3

[compact]
# Discard the history before revision 4
kvctl compact 4

[defrag]
# Erase the compacted history from the disks
kvctl defrag

[apply]
# Make the keys under shop/ equal to a file, and delete those that it lacks
kvctl apply shop.yaml --prefix shop/ --prune

# Check in CI that they still match; exit code 1 if not
kvctl apply shop.yaml --prefix shop/ --prune --dry-run

[import]
# Copy all data from etcd into a new cluster
kvctl import --from-etcd 10.0.0.1:2379

# Load the output of kvctl export
kvctl import app.jsonl

# Preview loading a configuration file under shop/
kvctl import shop.yaml --prefix shop/ --dry-run

[export]
# Write the keys under app/ to a file
kvctl export --prefix app/ > app.jsonl

[snapshot save]
# Save the whole store
kvctl snapshot save store.zst

[snapshot verify]
# Check a snapshot
kvctl snapshot verify store.zst

[snapshot restore]
# Restore everything into an empty cluster
kvctl snapshot restore store.zst

# Restore only the keys under app/, into a cluster that is in use
kvctl snapshot restore store.zst --prefix app/

[backup run]
# Back up to a directory until stopped, and keep 30 days
kvctl backup run ./backups --retain 30d

[backup verify]
# Check that the backup is intact, and at most an hour behind
kvctl backup verify ./backups --max-age 1h

[backup restore]
# Restore the latest state into an empty cluster
kvctl backup restore ./backups

# Restore only the keys under app/, into a cluster that is in use
kvctl backup restore ./backups --prefix app/

[backup prune]
# Free space by keeping only the last day
kvctl backup prune ./backups --retain 1d

[backup list]
# Show how far each backup has got
kvctl backup list

[backup drop]
# Stop holding history for a backup that no longer runs
kvctl backup drop ./backups

[status]
# Show the leader and every node
kvctl status

# Wait until it is safe to restart node 2
kvctl status --restart 2 --wait 1m

[doctor]
# Look for problems
kvctl doctor

# Also collect the details for a bug report
kvctl doctor --bundle report.json

[top]
# Print the current load once
kvctl top --once

[events]
# Show what happened overnight
kvctl events --since 12h

[clients]
# Find the busiest client
kvctl clients

[clients disconnect]
# Close a connection that kvctl clients lists
kvctl clients disconnect 2-481516

[du]
# Show the largest prefixes, two levels deep
kvctl du --depth 2

[members list]
# Show the ids and addresses of all nodes
kvctl members list

[members add]
# Add a node, and print the command that starts it
kvctl members add 10.0.0.4:4331/10.0.0.4:3331

[members promote]
# Give node 4 a vote once it has caught up
kvctl members promote 4 --wait 1m

[members demote]
# Take the vote from node 4
kvctl members demote 4

[members switch]
# Make nodes 1, 2 and 3 the voters, and all others standbys
kvctl members switch 1 2 3 --wait 1m

[members takeover]
# Continue with nodes 4, 5 and 6, once the lost voters are fenced
kvctl members takeover 4 5 6

[members lost-writes]
# Save the writes that only the old site has
kvctl members lost-writes > lost.jsonl

[members rejoin]
# Turn the nodes of the old site into standbys
kvctl members rejoin

[members remove]
# Remove node 5 for good
kvctl members remove 5

[members shrink]
# Go from four named nodes to three
kvctl members shrink --from kv-0,kv-1,kv-2,kv-3 --to kv-0,kv-1,kv-2

[members replace]
# Let learner 4 take the place of node 3
kvctl members replace 3 4 --wait 1m

[members move]
# Record the new addresses of node 4
kvctl members move 4 10.0.0.5:4331/10.0.0.5:3331

[transfer-leader]
# Make node 2 the leader
kvctl transfer-leader 2

[upgrade]
# Show whether the upgrade can be finished
kvctl upgrade

[upgrade finish]
# Enable the new features, once all nodes run the new release
kvctl upgrade finish

[limit set]
# Limit the space under app/
kvctl limit set --prefix app/ --size 500MiB

# Limit each user to 1,000 writes per second at each node
kvctl limit set --every-user --writes 1000

[limit remove]
# Remove the limit on the space under app/
kvctl limit remove --prefix app/ size

[limit list]
# Show how much of each limit is used
kvctl limit list

[setup]
# Create the roles and users that a file lists, and enable authentication
kvctl setup setup.json

[login]
# Log in, so that later commands need no password
kvctl login admin

[logout]
# End the stored login
kvctl logout

[user list]
# Show the roles of each user
kvctl user list

[user add]
# Add a user with a password
kvctl user add admin

# Add a user for a service, and save its generated key
kvctl user add web --generate > web.key

[user passwd]
# Replace the key of a service
kvctl user passwd web --generate > web.key

[user grant]
# Give the user web the role app
kvctl user grant web app

[user revoke]
# Take the role app from the user web
kvctl user revoke web app

[user remove]
# Remove the user web
kvctl user remove web

[user sign-out]
# End all logins of the user web
kvctl user sign-out web

[role list]
# Show the permissions of each role
kvctl role list

[role add]
# Add the role app
kvctl role add app

[role remove]
# Remove the role app
kvctl role remove app

[role allow]
# Let the role app read and write the keys under app/
kvctl role allow app read app/
kvctl role allow app write app/

[role deny]
# Take back the permission to write the keys under app/
kvctl role deny app write app/

[auth enable]
# Make the user admin an administrator, and enforce permissions
kvctl user grant admin root
kvctl --user admin auth enable

[auth disable]
# Stop checking logins; a node that is not insecure then refuses other machines
kvctl auth disable

[auth rotate-key]
# End the logins of all users
kvctl auth rotate-key

[auth explain]
# Show why the user web can or cannot read a key
kvctl auth explain web read app/limit

[tls init]
# Create a CA in ./certs, and one certificate for all nodes
kvctl tls init --host '*.kv.example.com'

[tls node]
# Create a certificate for node 4
kvctl tls node 4 --address kv-4.example.com

[tls user]
# Create a certificate for the user web
kvctl tls user web

[tls revoke]
# Lock out all certificates that the user web has so far
kvctl tls revoke --all-of web

[tls rotate]
# Start to replace the CA in ./certs
kvctl tls rotate --begin

[tls status]
# Show the CAs in use, and the revoked certificates
kvctl tls status

[tls require]
# Reject plaintext connections
kvctl tls require

[tls optional]
# Accept plaintext connections again
kvctl tls optional

[pipe]
# Read a key
echo '{"id":1,"op":"get","key":"app/limit"}' | kvctl pipe

[bench]
# Measure writes from eight clients for a second
kvctl bench put --clients 8 --seconds 1

[completions]
# Write the script for Bash, to be loaded from ~/.bashrc
kvctl completions bash > kvctl.bash
"#;
