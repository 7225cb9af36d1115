//! Passes the messages of unary RPCs through tonic as encoded bytes.
//!
//! tonic compiles its request handling again for every pair of message types, and there are over a
//! hundred. `generate.rs` makes the generated clients and servers call these functions, which share
//! one copy. Streams keep their types, so that bulk data is not copied once more.

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{SmallBuffers, WireMessage, buffer_settings};

type UnaryCodec = SmallBuffers<Encoded, Encoded>;

/// The bytes of a protobuf message.
pub(crate) struct Encoded(Bytes);

/// Sends a unary request.
pub(crate) async fn call<T, Reply>(
    grpc: &mut tonic::client::Grpc<T>,
    request: Request<impl Message>,
    path: http::uri::PathAndQuery,
    codec: UnaryCodec,
) -> Result<Response<Reply>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
    Reply: Message + Default,
{
    // Boxed, because tonic's future would make every caller's future a kilobyte larger.
    let response = Box::pin(grpc.unary(request.map(encode), path, codec)).await?;

    let (metadata, Encoded(bytes), extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, Reply::decode(bytes).map_err(malformed)?, extensions))
}

/// Answers a unary request with `method`.
pub(crate) fn serve<Query, Method, B>(
    grpc: &mut tonic::server::Grpc<UnaryCodec>,
    mut method: Method,
    request: http::Request<B>,
) -> impl Future<Output = http::Response<Body>>
where
    Query: Message + Default,
    Method: UnaryService<Query, Response: Message, Future: Send + 'static> + Send + 'static,
    B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
{
    let handler = Handler(Box::new(move |request| {
        let (metadata, extensions, Encoded(bytes)) = request.into_parts();
        let query = Query::decode(bytes).map_err(malformed)?;

        let response = method.call(Request::from_parts(metadata, extensions, query));
        Ok(Box::pin(async move { Ok(response.await?.map(encode)) }))
    }));
    grpc.unary(handler, request)
}

fn encode(message: impl Message) -> Encoded {
    Encoded(message.encode_to_vec().into())
}

/// gRPC prescribes `INTERNAL` for a message that does not parse.
fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

type ResponseFuture = BoxFuture<Response<Encoded>, Status>;

/// A method of a service, without its message types.
struct Handler(Box<dyn FnMut(Request<Encoded>) -> Result<ResponseFuture, Status> + Send>);

impl UnaryService<Encoded> for Handler {
    type Response = Encoded;
    type Future = ResponseFuture;

    fn call(&mut self, request: Request<Encoded>) -> ResponseFuture {
        (self.0)(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

/// Writes and reads messages that are already encoded.
pub(crate) struct Passthrough;

impl WireMessage for Encoded {
    type Encoder = Passthrough;
    type Decoder = Passthrough;

    fn encoder() -> Passthrough {
        Passthrough
    }

    fn decoder() -> Passthrough {
        Passthrough
    }
}

impl Encoder for Passthrough {
    type Item = Encoded;
    type Error = Status;

    fn encode(&mut self, message: Encoded, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message.0);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for Passthrough {
    type Item = Encoded;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Encoded>, Status> {
        Ok(Some(Encoded(buffer.copy_to_bytes(buffer.remaining()))))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
