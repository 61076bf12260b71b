//! Runs an operation on many volumes with bounded concurrency.

use std::cell::RefCell;

/// Runs `work` on each item, eight at a time: more would only compete for the same few cores. Returns the results in
/// any order.
///
/// # Errors
/// The first error of `work`, which cancels the rest.
pub(crate) async fn at_once<T, R, F>(all: Vec<T>, work: impl Fn(T) -> F) -> anyhow::Result<Vec<R>>
where
    F: Future<Output = anyhow::Result<R>>,
{
    let left = RefCell::new(all);
    let worker = || Box::pin(process_queue(&left, &work));
    let (a, b, c, d, e, f, g, h) = tokio::try_join!(
        worker(),
        worker(),
        worker(),
        worker(),
        worker(),
        worker(),
        worker(),
        worker()
    )?;
    Ok([a, b, c, d, e, f, g, h].into_iter().flatten().collect())
}

/// Processes items until the queue is empty.
async fn process_queue<T, R, F>(
    left: &RefCell<Vec<T>>,
    work: &impl Fn(T) -> F,
) -> anyhow::Result<Vec<R>>
where
    F: Future<Output = anyhow::Result<R>>,
{
    let mut done = Vec::new();
    while let Some(one) = next(left) {
        done.push(work(one).await?);
    }
    Ok(done)
}

fn next<T>(left: &RefCell<Vec<T>>) -> Option<T> {
    left.borrow_mut().pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn double(number: u32) -> anyhow::Result<u32> {
        tokio::task::yield_now().await;
        anyhow::ensure!(number != 200, "not {number}");
        Ok(number * 2)
    }

    #[tokio::test]
    async fn each_is_done_once_and_an_error_ends_it() {
        let mut doubled = at_once((0..100).collect(), double).await.unwrap();
        doubled.sort_unstable();
        assert_eq!(doubled, (0..100).map(|number| number * 2).collect::<Vec<u32>>());
        let refused = at_once((150..250).collect(), double).await.unwrap_err();
        assert_eq!(refused.to_string(), "not 200");
    }
}
