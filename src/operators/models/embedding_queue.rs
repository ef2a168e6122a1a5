//! The queue between an [`super::embed::EmbedOperator`] operator and the task that calls the endpoint.

use eddyline_types::Result;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// The SHA-256 of a text.
pub type TextDigest = [u8; 32];

/// Pending embedding requests and their responses.
#[derive(Debug, Default)]
pub struct EmbeddingQueue(Mutex<EmbeddingQueueState>);

#[derive(Debug, Default)]
struct EmbeddingQueueState {
    wanted: VecDeque<(TextDigest, String)>,
    answers: Vec<(TextDigest, Result<Vec<f32>>)>,
    outage: Option<String>,
    is_open: bool,
    waker: Option<Waker>,
}

impl EmbeddingQueue {
    fn shared(&self) -> MutexGuard<'_, EmbeddingQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows the operator to submit requests.
    pub fn open(&self) {
        self.shared().is_open = true;
    }

    pub(super) fn is_open(&self) -> bool {
        self.shared().is_open
    }

    pub(super) fn request_embeddings(&self, texts: Vec<(TextDigest, String)>) {
        let mut shared = self.shared();
        shared.wanted.extend(texts);
        let is_empty = shared.wanted.is_empty();
        shared.waker.take_if(|_| !is_empty).into_iter().for_each(Waker::wake);
    }

    pub(super) fn take_answers(&self) -> Vec<(TextDigest, Result<Vec<f32>>)> {
        std::mem::take(&mut self.shared().answers)
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.shared().answers.is_empty()
    }

    /// Takes up to `count` texts, once there is one. Each must be answered.
    pub fn poll_texts(&self, count: usize, cx: &mut Context<'_>) -> Poll<Vec<(TextDigest, String)>> {
        let mut shared = self.shared();
        match shared.wanted.len().min(count) {
            0 => {
                shared.waker = Some(cx.waker().clone());
                Poll::Pending
            }
            count => Poll::Ready(shared.wanted.drain(..count).collect()),
        }
    }

    /// Delivers vectors or permanent errors. The operator applies them at the next barrier.
    pub fn answer(&self, answers: impl IntoIterator<Item = (TextDigest, Result<Vec<f32>>)>) {
        self.shared().answers.extend(answers);
    }

    /// The reason why the endpoint is currently unavailable.
    pub fn outage(&self) -> Option<String> {
        self.shared().outage.clone()
    }

    /// Sets or clears that reason.
    pub fn set_outage(&self, reason: Option<String>) {
        self.shared().outage = reason;
    }
}
