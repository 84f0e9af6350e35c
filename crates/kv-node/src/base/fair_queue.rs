//! [`FairQueue`]: a bounded queue that serves its users in turn, and the connections of each user in turn.
//!
//! # Invariants
//! 1. A client's jobs start in order.
//! 2. No connection has more than `running_max` jobs in progress, so it leaves threads for the others.
//! 3. A full queue sheds the newest job of the client with the most, so the greedy client is the one that is rejected.

use std::collections::VecDeque;

use kv_runtime::{invariant, thread::Condvar};
use kv_state::access::UserId;
use parking_lot::Mutex;

/// The origin of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Client {
    pub(crate) user: UserId,
    /// Distinguishes the connections that are open.
    pub(crate) connection: usize,
}

/// A queue for several consumer threads.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    len_max: usize,
    running_max: usize,
}

#[derive(Debug)]
struct State<T> {
    /// The clients with waiting jobs, grouped by user. Both levels are in the order of their next turn.
    users: VecDeque<VecDeque<Waiting<T>>>,
    len: usize,
    /// The client of each job in progress.
    running: Vec<Client>,
    is_closed: bool,
}

#[derive(Debug)]
struct Waiting<T> {
    client: Client,
    /// Never empty.
    jobs: VecDeque<T>,
}

/// A job that the queue does not hold.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Shed<T> {
    /// The queue is full. This may be an earlier job of another client.
    Full(T),
    Closed(T),
}

/// Counts a job as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Running<'a, T> {
    queue: &'a FairQueue<T>,
    client: Client,
}

impl<T> FairQueue<T> {
    /// Creates a queue for `len_max` waiting jobs and `threads` consumers.
    pub(crate) fn new(len_max: usize, threads: usize) -> Self {
        let state = State { users: VecDeque::new(), len: 0, running: Vec::new(), is_closed: false };
        let running_max = threads.saturating_sub(1).max(1);
        Self { state: Mutex::new(state), changed: Condvar::new(), len_max, running_max }
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().len
    }

    /// Adds a job.
    ///
    /// # Errors
    /// Returns the job that has no place.
    pub(crate) fn push(&self, client: Client, job: T) -> Result<(), Shed<T>> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Shed::Closed(job));
        }
        state.push(client, job);
        let shed = if state.len > self.len_max { state.shed() } else { None };
        invariant!(
            state.len == state.users.iter().flatten().map(|it| it.jobs.len()).sum::<usize>()
                && state.len <= self.len_max,
            "the queue miscounts its jobs"
        );
        drop(state);
        self.changed.notify_one();
        shed.map_or(Ok(()), |job| Err(Shed::Full(job)))
    }

    /// Waits for the next job. Returns `None` once the queue is closed.
    pub(crate) fn pop(&self) -> Option<(T, Running<'_, T>)> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if let Some((client, job)) = state.pop(self.running_max) {
                return Some((job, Running { queue: self, client }));
            }
            self.changed.wait(&mut state);
        }
        None
    }

    /// Returns the next job without waiting, for a consumer that limits its jobs in progress itself.
    pub(crate) fn try_pop(&self) -> Option<T> {
        self.state.lock().take(0, 0, VecDeque::pop_front).map(|(_client, job)| job)
    }

    /// Ends the consumers, and drops the waiting jobs.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        (state.is_closed, state.len) = (true, 0);
        let waiting = std::mem::take(&mut state.users);
        drop(state);
        self.changed.notify_all();
        drop(waiting);
    }
}

impl<T> Drop for Running<'_, T> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        if let Some(at) = state.running.iter().position(|it| *it == self.client) {
            state.running.swap_remove(at);
        }
        // This thread may take another client's job next, and leave this client's to an idle one.
        let has_waiting = state.len > 1;
        drop(state);
        if has_waiting {
            self.queue.changed.notify_one();
        }
    }
}

impl<T> State<T> {
    fn push(&mut self, client: Client, job: T) {
        self.len += 1;
        let is_user = |it: &&mut VecDeque<Waiting<T>>| it[0].client.user == client.user;
        let new = |job| Waiting { client, jobs: VecDeque::from([job]) };
        let Some(user) = self.users.iter_mut().find(is_user) else {
            return self.users.push_back(VecDeque::from([new(job)]));
        };
        match user.iter_mut().find(|it| it.client == client) {
            Some(waiting) => waiting.jobs.push_back(job),
            None => user.push_back(new(job)),
        }
    }

    /// Starts the job whose turn it is, and sends its client and its user to the back.
    fn pop(&mut self, running_max: usize) -> Option<(Client, T)> {
        let may_run = |it: &Waiting<T>| {
            self.running.iter().filter(|client| **client == it.client).count() < running_max
        };
        let mut users = self.users.iter().enumerate();
        let (user_at, at) = users.find_map(|(at, it)| Some((at, it.iter().position(may_run)?)))?;
        let (client, job) = self.take(user_at, at, VecDeque::pop_front)?;
        self.running.push(client);
        Some((client, job))
    }

    /// Removes the newest job of the busiest connection of the busiest user.
    fn shed(&mut self) -> Option<T> {
        let jobs = |user: &VecDeque<Waiting<T>>| user.iter().map(|it| it.jobs.len()).sum::<usize>();
        let (user_at, user) = self.users.iter().enumerate().max_by_key(|(_, it)| jobs(it))?;
        let (at, _) = user.iter().enumerate().max_by_key(|(_, it)| it.jobs.len())?;
        self.take(user_at, at, VecDeque::pop_back).map(|(_client, job)| job)
    }

    fn take(
        &mut self,
        user_at: usize,
        at: usize,
        pop: fn(&mut VecDeque<T>) -> Option<T>,
    ) -> Option<(Client, T)> {
        let mut user = self.users.remove(user_at)?;
        let mut waiting = user.remove(at)?;
        let taken = (waiting.client, pop(&mut waiting.jobs)?);
        self.len -= 1;
        if !waiting.jobs.is_empty() {
            user.push_back(waiting);
        }
        if !user.is_empty() {
            self.users.push_back(user);
        }
        Some(taken)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const fn client(user: UserId, connection: usize) -> Client {
        Client { user, connection }
    }

    fn filled(threads: usize, jobs: &[(Client, char)]) -> FairQueue<char> {
        let queue = FairQueue::new(jobs.len(), threads);
        jobs.iter().for_each(|(client, job)| queue.push(*client, *job).unwrap());
        queue
    }

    fn drain(queue: &FairQueue<char>) -> String {
        (0..queue.len()).map(|_| queue.pop().unwrap().0).collect()
    }

    #[test]
    fn more_connections_or_jobs_give_a_user_no_more_turns() {
        let (one, two, other) = (client(1, 1), client(1, 2), client(2, 3));
        let jobs = [(one, 'a'), (one, 'b'), (one, 'c'), (two, 'k'), (other, 'X'), (other, 'Y')];
        assert_eq!(drain(&filled(1, &jobs)), "aXkYbc");
    }

    #[test]
    fn connection_leaves_a_thread_for_the_others() {
        let queue = filled(2, &[(client(1, 1), 'a'), (client(1, 1), 'b')]);
        let (_, running) = queue.pop().unwrap();
        queue.push(client(1, 2), 'k').unwrap();
        assert_eq!(queue.pop().unwrap().0, 'k');
        drop(running);
        assert_eq!(queue.pop().unwrap().0, 'b');
    }

    #[test]
    fn full_queue_sheds_the_greedy_client() {
        let (greedy, modest) = (client(1, 1), client(2, 2));
        let queue = filled(1, &[(greedy, 'a'), (greedy, 'b'), (greedy, 'c')]);
        assert_eq!(queue.push(modest, 'X'), Err(Shed::Full('c')));
        assert_eq!(queue.push(greedy, 'd'), Err(Shed::Full('d')));
        assert_eq!(drain(&queue), "Xab");
    }

    #[test]
    fn closing_ends_the_consumers() {
        let queue = FairQueue::new(1, 2);
        thread::scope(|scope| {
            let consumer = scope.spawn(|| queue.pop().is_none());
            queue.close();
            assert!(consumer.join().unwrap());
        });
        assert_eq!(queue.push(client(1, 1), 'a'), Err(Shed::Closed('a')));
    }
}
