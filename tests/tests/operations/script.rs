//! The source of a run's decisions: a seed, or the text that an earlier run has recorded.
//!
//! A script has one step per line: the name of an action, followed by one word for each of its choices. Text after `#`
//! is ignored. An action calls [`Script::pick`] in both cases, so it needs neither a generator nor a parser.

use std::{assert_matches, collections::VecDeque, fmt::Display};

use kv_sim::sim::random::Random;

use crate::outcome::{Outcome, Stop, only_if};

pub(crate) struct Script {
    source: Source,
    /// The steps so far, as words.
    record: Vec<Vec<String>>,
}

enum Source {
    Seed(Random),
    Text { lines: VecDeque<VecDeque<String>>, words: VecDeque<String> },
}

impl Script {
    pub(crate) fn random(seed: u64) -> Self {
        Self { source: Source::Seed(Random::new(seed)), record: Vec::new() }
    }

    pub(crate) fn parse(text: &str) -> Self {
        let words = |line: &str| -> VecDeque<String> {
            line.split_whitespace().take_while(|it| !it.starts_with('#')).map(Into::into).collect()
        };
        let lines = text.lines().map(words).filter(|words| !words.is_empty()).collect();
        Self { source: Source::Text { lines, words: VecDeque::new() }, record: Vec::new() }
    }

    /// Returns the generator, unless this is a replay.
    pub(crate) fn generator(&mut self) -> Option<&mut Random> {
        match &mut self.source {
            Source::Seed(random) => Some(random),
            Source::Text { .. } => None,
        }
    }

    /// Returns the names of the remaining steps of a replay.
    pub(crate) fn upcoming(&self) -> Vec<&str> {
        match &self.source {
            Source::Seed(_) => Vec::new(),
            Source::Text { lines, .. } => lines.iter().map(|words| words[0].as_str()).collect(),
        }
    }

    /// Begins a step. In a replay, `name` must be that of the next line.
    pub(crate) fn begin(&mut self, name: &str) {
        if let Source::Text { lines, words } = &mut self.source {
            *words = lines.pop_front().unwrap_or_default();
            assert_eq!(words.pop_front().as_deref(), Some(name), "unexpected step in the script");
        }
        self.record.push(vec![name.to_owned()]);
    }

    /// Forgets the current step, which turned out not to apply.
    pub(crate) fn retract(&mut self) {
        self.record.pop();
    }

    /// Chooses one of `candidates`. The step does not apply if there is none, or if a replay names another.
    pub(crate) fn pick<T: Display>(
        &mut self,
        candidates: impl IntoIterator<Item = T>,
    ) -> Outcome<T> {
        let mut candidates: Vec<T> = candidates.into_iter().collect();
        only_if(!candidates.is_empty())?;
        let index = match &mut self.source {
            Source::Seed(random) => random.index(candidates.len()),
            Source::Text { words, .. } => {
                let word = words.pop_front().ok_or(Stop::NotApplicable)?;
                candidates
                    .iter()
                    .position(|it| it.to_string() == word)
                    .ok_or(Stop::NotApplicable)?
            }
        };
        let chosen = candidates.swap_remove(index);
        self.record.last_mut().expect("a step has begun").push(chosen.to_string());
        Ok(chosen)
    }

    /// Chooses how many of `candidates` to take, at least one, and then which.
    pub(crate) fn pick_several<T: Display + Copy + PartialEq>(
        &mut self,
        mut candidates: Vec<T>,
    ) -> Outcome<Vec<T>> {
        let mut chosen = Vec::new();
        for _ in 0..self.pick(1..=candidates.len())? {
            let next = self.pick(candidates.iter().copied())?;
            candidates.retain(|it| *it != next);
            chosen.push(next);
        }
        Ok(chosen)
    }

    /// Returns the steps so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.record.iter().map(|words| words.join(" ")).collect()
    }
}

#[test]
fn replay_repeats_the_choices_of_a_seed() {
    let play = |script: &mut Script| {
        script.begin("first");
        let one = script.pick(0..1_000).unwrap();
        script.begin("second");
        (one, script.pick_several(vec!['a', 'b', 'c']).unwrap())
    };
    let mut original = Script::random(7);
    let choices = play(&mut original);
    let mut replay =
        Script::parse(&format!("# a comment\n\n{}", original.lines().join(" # why\n")));
    assert_eq!(replay.upcoming(), ["first", "second"]);
    assert_eq!(play(&mut replay), choices);
    assert_eq!(replay.lines(), original.lines());
}

#[test]
fn replay_rejects_a_choice_that_is_not_offered() {
    let mut script = Script::parse("kill 4");
    script.begin("kill");
    assert_matches!(script.pick(1..=3), Err(Stop::NotApplicable));
}
