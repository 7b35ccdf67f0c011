//! Background work that stays in its owner's task.

use core::future::pending;
use core::pin::Pin;

/// A slot for a future that runs only while [`Task::finished`] is polled.
///
/// Unlike a spawned task, it may borrow, and it is dropped as soon as it is stopped. The owner's
/// `select!` also determines its priority.
pub(super) struct Task<'a, T>(Option<Pin<Box<dyn Future<Output = T> + 'a>>>);

impl<T> Default for Task<'_, T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'a, T> Task<'a, T> {
    pub(super) fn start(&mut self, future: impl Future<Output = T> + 'a) {
        self.0 = Some(Box::pin(future));
    }

    pub(super) fn stop(&mut self) {
        self.0 = None;
    }

    pub(super) const fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Runs the future to completion. Without one, it never completes. This is cancel safe.
    pub(super) async fn finished(&mut self) -> T {
        let Some(future) = &mut self.0 else { return pending().await };
        let output = future.await;
        self.0 = None;
        output
    }
}
