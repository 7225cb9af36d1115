//! What a channel gets its connections from.
//!
//! A channel polls its connector only while a call waits. A dial whose call was given up would stand still, its deadline with
//! it: it would hold its socket until the next call, and give that one the timeout of long ago. So each dial is a task.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;

use super::dial::{DialError, Dialer, DialledConnection};
use super::failover::FailoverConnection;
use crate::task;

/// What a dial has come to is kept for so long. A call that waits takes it at once.
const DIAL_RESULT_TTL: Duration = Duration::from_millis(250);

/// Gone when its time is over.
type DialResultSlot = Weak<Mutex<Option<Result<DialledConnection, DialError>>>>;

/// Hands out `first` once, then dials.
pub(super) fn connector(
    dialer: Arc<Dialer>,
    mut first: Option<DialledConnection>,
) -> impl tower::Service<
    http::Uri,
    Response = TokioIo<FailoverConnection>,
    Error = DialError,
    Future: Send,
> + Send
+ 'static {
    tower::service_fn(move |_: http::Uri| {
        let (dialer, ready) = (dialer.clone(), first.take());
        async move {
            let dialled = match ready {
                Some(dialled) => dialled,
                None => dial(&dialer).await?,
            };
            Ok(TokioIo::new(FailoverConnection::new(dialled, dialer)))
        }
    })
}

/// A connection, or why there is none, as of now: however long nobody has polled this.
async fn dial(dialer: &Arc<Dialer>) -> Result<DialledConnection, DialError> {
    loop {
        let (tell, told) = oneshot::channel();
        task::spawn("dial", offer(dialer.clone(), tell));
        let offer = told.await.map_err(|_| DialError::BrokenOff)?;
        let taken = offer
            .upgrade()
            .and_then(|kept| kept.lock().unwrap_or_else(PoisonError::into_inner).take());
        if let Some(outcome) = taken {
            return outcome;
        }
    }
}

async fn offer(dialer: Arc<Dialer>, to: oneshot::Sender<DialResultSlot>) {
    let outcome = dialer.dial().await;
    let kept = Arc::new(Mutex::new(Some(outcome)));
    if to.send(Arc::downgrade(&kept)).is_ok() {
        tokio::time::sleep(DIAL_RESULT_TTL).await;
    }
}
