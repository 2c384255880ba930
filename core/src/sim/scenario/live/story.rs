//! Plays a scenario's script in small steps, one block at a time.

use std::collections::VecDeque;

use super::view::StoryView;
use super::{Session, words};
use crate::id::Nanos;
use crate::sim::scenario::command::Command;
use crate::sim::scenario::runner::SETTLE_SPAN;
use crate::sim::scenario::script::Line;

/// A command that takes time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Run { span: Nanos, until: Nanos },
    Settle { deadline: Nanos },
}

#[derive(Debug)]
pub(super) struct Story {
    /// The remaining commands of this chapter, and the later chapters.
    chapters: VecDeque<VecDeque<Command>>,
    pub(super) wait: Option<Wait>,
    pub(super) view: StoryView,
}

impl Story {
    pub(super) fn new(lines: &[Line<'_>]) -> Self {
        let commands = |block: &[Line<'_>]| -> VecDeque<Command> {
            let command = |line: &Line<'_>| match line {
                Line::Command { command, .. } => Some(command.clone()),
                Line::Comment(_) | Line::End => None,
            };
            block.iter().filter_map(command).collect()
        };
        let blocks = lines.split(|line| matches!(line, Line::End));
        Self {
            chapters: blocks.map(commands).filter(|it| !it.is_empty()).collect(),
            wait: None,
            view: StoryView::default(),
        }
    }

    /// Returns false after the last chapter.
    pub(super) fn begin_next_chapter(&mut self) -> bool {
        self.chapters.pop_front();
        self.view = StoryView { chapter: self.view.chapter + 1, ..StoryView::default() };
        !self.chapters.is_empty()
    }
}

impl Session {
    /// Plays the story's commands that are due.
    pub(super) fn follow_story(&mut self) -> Result<(), String> {
        let Some(mut story) = self.story.take() else {
            return Ok(());
        };
        while !story.view.is_waiting && self.is_over(story.wait)? {
            let now = self.raft.elapsed();
            story.wait = None;
            match story.chapters[0].pop_front() {
                None => {
                    story.view.is_waiting = true;
                    self.clusters().for_each(|it| it.end_chapter());
                }
                Some(Command::Run(span)) => {
                    story.wait = Some(Wait::Run { span, until: now.after(span) })
                }
                Some(Command::Settle) => {
                    story.wait = Some(Wait::Settle { deadline: now.after(SETTLE_SPAN) })
                }
                // These only add to a transcript.
                Some(Command::Logs | Command::Leaders) => {}
                Some(Command::Expect(expectation)) => {
                    let text = words::expectation(&expectation);
                    let result = self.raft.play(&Command::Expect(expectation));
                    story.view.checks.push((text, result.is_ok()));
                }
                Some(command) => self.play(&command)?,
            }
        }
        self.story = Some(story);
        Ok(())
    }

    fn is_over(&mut self, wait: Option<Wait>) -> Result<bool, String> {
        let now = self.raft.elapsed();
        match wait {
            None => Ok(true),
            Some(Wait::Run { until, .. }) => Ok(until <= now),
            Some(Wait::Settle { deadline }) if deadline < now => {
                Err("the cluster does not settle".to_owned())
            }
            Some(Wait::Settle { .. }) => Ok(self.clusters().all(|it| it.runner.is_settled())),
        }
    }
}
