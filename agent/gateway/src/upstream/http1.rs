//! One request and its response on an HTTP/1.1 connection. Both bodies can stream at once.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use http::{Response, StatusCode, header};
use hyper::body::{Body, Frame, SizeHint};
use runyard_support::error_chain;
use tokio::io::AsyncWrite as _;
use tokio::time::Sleep;

use super::decode::{self, BodyDecoder};
use super::{SendError, UpstreamRequest, encode};
use crate::body::BoxError;
use crate::connection_pool::{ConnectionPool, OpenCheck, ReplicaConnection};
use crate::dial::ReplicaStream;
use crate::exchange::RequestAttempt;
use crate::model_field::Renaming;
use crate::request_body::AttemptBody;

/// How long the body of a request with `Expect` waits for the server's consent. Some never give it.
const CONTINUE_WAIT: Duration = Duration::from_millis(250);

/// Sends a request, on an idle connection if there is one. If the server was just closing that
/// connection, sends a repeatable request again on a new one, which uses up one of its tries.
pub(super) async fn send(
    request: &UpstreamRequest,
    attempt: &mut RequestAttempt,
) -> Result<Response<Http1Exchange>, SendError> {
    let is_repeatable = attempt.spare_tries > 0 && request.is_repeatable(&attempt.revision);
    let check = if is_repeatable { OpenCheck::LastPoll } else { OpenCheck::Kernel };
    let mut idle = attempt.replica.connection_pool.take(attempt.started, check);

    loop {
        let is_reused = idle.is_some();
        attempt.is_connecting = !is_reused;
        let connection = match idle.take() {
            Some(connection) => connection,
            None => Box::pin(attempt.replica.dialer.connect())
                .await
                .map(ReplicaConnection::new)
                .map_err(|error| SendError::Unreachable(format!("failed to connect: {error}")))?,
        };
        attempt.is_connecting = false;

        let mut exchange = Http1Exchange::new(connection, request, attempt);
        let error = match poll_fn(|context| exchange.poll_head(request, context)).await {
            Ok(head) => return Ok(head.map(|()| exchange)),
            Err(error) => error,
        };

        let may_resend = is_reused
            && !exchange.has_response_begun
            && request.body.can_replay_body()
            && is_repeatable;
        if !may_resend {
            return Err(SendError::Broken(error_chain(&*error)));
        }
        attempt.spare_tries -= 1;
    }
}

/// A request in progress, and the body of its response. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Http1Exchange {
    connection: Box<ReplicaConnection>,
    /// The part of the request body that is not encoded yet.
    upload: Option<AttemptBody>,
    renaming: Option<Box<Renaming>>,
    is_chunked: bool,
    /// Runs while the upload waits for `100 Continue`. The client is not asked for it until then.
    continue_timer: Option<Pin<Box<Sleep>>>,
    /// The output holds only the head, which can share a write with the start of the body.
    is_head_unsent: bool,
    has_response_begun: bool,
    is_reset: bool,
    is_keep_alive: bool,
    decoder: BodyDecoder,
}

impl Http1Exchange {
    fn new(
        mut connection: Box<ReplicaConnection>,
        request: &UpstreamRequest,
        attempt: &RequestAttempt,
    ) -> Self {
        let body = request.body.begin_attempt();
        let renaming = request.renaming(attempt);
        let new_length = |length: u64| renaming.as_ref().map_or(length, |it| it.new_length(length));
        let length = body.size_hint().exact().map(new_length);
        encode::head(&mut connection.output, &request.parts, &attempt.replica.spec.address, length);

        let expects_continue =
            length != Some(0) && request.parts.headers.contains_key(header::EXPECT);
        Self {
            connection,
            upload: (length != Some(0)).then_some(body),
            renaming,
            is_chunked: length.is_none(),
            continue_timer: expects_continue.then(|| Box::pin(tokio::time::sleep(CONTINUE_WAIT))),
            is_head_unsent: true,
            has_response_begun: false,
            is_reset: false,
            is_keep_alive: false,
            decoder: BodyDecoder::Done,
        }
    }

    /// Returns the connection to the pool, if both messages ended where they should.
    pub(crate) fn recycle(self, pool: &ConnectionPool, now: Instant) {
        let is_sent = self.upload.is_none() && self.connection.output.is_empty();
        let is_received = self.decoder == BodyDecoder::Done && self.connection.input.is_empty();
        if self.is_keep_alive && is_sent && is_received {
            pool.put(self.connection, now);
        }
    }

    /// Returns the connection after a protocol upgrade, and the bytes that followed the head.
    pub(crate) fn into_tunnel(self) -> (ReplicaStream, BytesMut) {
        let ReplicaConnection { stream, input, .. } = *self.connection;
        (stream, input)
    }

    fn poll_head(
        &mut self,
        request: &UpstreamRequest,
        context: &mut Context<'_>,
    ) -> Poll<Result<Response<()>, BoxError>> {
        self.advance_upload(context)?;
        let mut head = loop {
            if !ready!(self.connection.poll_fill(context))? {
                return Poll::Ready(Err("the connection closed before the response".into()));
            }
            self.has_response_begun = true;
            let was_waiting = self.continue_timer.take().is_some();
            match decode::head(&mut self.connection.input)? {
                Some(head) => break head,
                None if was_waiting => self.advance_upload(context)?,
                None => {}
            }
        };

        if head.status() == StatusCode::SWITCHING_PROTOCOLS && !request.is_upgrade {
            return Poll::Ready(Err("the response is an upgrade that was not requested".into()));
        }
        self.decoder = BodyDecoder::for_response(&request.parts.method, &mut head)?;
        // After an exception, uvicorn sends 500 and then closes the connection unannounced.
        self.is_keep_alive =
            decode::is_keep_alive(&head) && head.status() != StatusCode::INTERNAL_SERVER_ERROR;
        self.check_body_follows(context)?;
        Poll::Ready(Ok(head))
    }

    /// Fails if the connection has ended right after the head, while the client can still get 502.
    fn check_body_follows(&mut self, context: &mut Context<'_>) -> Result<(), BoxError> {
        let needs_body = !matches!(self.decoder, BodyDecoder::Done | BodyDecoder::UntilClose);
        if needs_body
            && self.connection.input.is_empty()
            && self.connection.poll_fill(context)? == Poll::Ready(false)
        {
            return Err("the connection closed before the response's body".into());
        }
        Ok(())
    }

    /// Sends as much of the request as possible. A reset is no error here, because the server may
    /// have responded before it.
    fn advance_upload(&mut self, context: &mut Context<'_>) -> Result<(), BoxError> {
        if std::mem::take(&mut self.is_head_unsent) {
            self.encode_next_frame(context)?;
        }

        while !self.is_reset {
            let ReplicaConnection { stream, output, .. } = &mut *self.connection;
            let is_written = output.is_empty();
            let sent = if is_written {
                Pin::new(stream).poll_flush(context)
            } else {
                Pin::new(stream).poll_write(context, output).map_ok(|bytes| output.advance(bytes))
            };
            match sent {
                Poll::Ready(Ok(())) => {
                    if is_written && !self.encode_next_frame(context)? {
                        break;
                    }
                }
                Poll::Ready(Err(error)) if is_reset(&error) => self.is_reset = true,
                Poll::Ready(Err(error)) => return Err(error.into()),
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// Moves a frame of the request body to the output. Returns `false` if none is available.
    fn encode_next_frame(&mut self, context: &mut Context<'_>) -> Result<bool, BoxError> {
        if self.continue_timer.as_mut().is_some_and(|it| it.as_mut().poll(context).is_pending()) {
            return Ok(false);
        }
        self.continue_timer = None;

        let Some(body) = &mut self.upload else { return Ok(false) };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context)? else { return Ok(false) };

        let data = frame.as_ref().and_then(Frame::data_ref);
        if self.is_chunked {
            encode::chunk(&mut self.connection.output, frame.as_ref());
        } else if let Some(data) = data {
            match &self.renaming {
                Some(renaming) => renaming.write(data, &mut self.connection.output),
                None => self.connection.output.extend_from_slice(data),
            }
        }
        if data.is_none() {
            self.upload = None;
        }
        Ok(true)
    }
}

fn is_reset(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::ConnectionReset | std::io::ErrorKind::BrokenPipe)
}

impl Body for Http1Exchange {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        this.advance_upload(context)?;
        loop {
            let frame = this.decoder.frame(&mut this.connection.input)?;
            if frame.is_some() || this.is_end_stream() {
                return Poll::Ready(frame.map(Ok));
            }
            if !ready!(this.connection.poll_fill(context))? {
                let is_early = this.decoder != BodyDecoder::UntilClose;
                return Poll::Ready(is_early.then(|| Err("the connection closed".into())));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.decoder == BodyDecoder::Done
    }

    fn size_hint(&self) -> SizeHint {
        match self.decoder {
            BodyDecoder::Length(remaining) => SizeHint::with_exact(remaining),
            BodyDecoder::Done => SizeHint::with_exact(0),
            _ => SizeHint::new(),
        }
    }
}
