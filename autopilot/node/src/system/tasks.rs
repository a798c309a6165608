//! Starts tasks with their types erased. Tokio compiles about 70 functions for each type of task.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// Like [`tokio::task::spawn_blocking`]. The work starts at once.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    join(spawn_erased(Box::new(|| Box::new(work()))))
}

fn spawn_erased(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

async fn join<T: 'static>(task: JoinHandle<Output>) -> Result<T, JoinError> {
    Ok(*task.await?.downcast().expect("the task returns this type"))
}
