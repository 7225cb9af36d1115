//! A gRPC codec with small initial buffers.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, Decoder, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// Initial size of each buffer in bytes; buffers grow as needed. Every open RPC holds two, and the
/// leader has an RPC open with each agent.
const INITIAL_BYTES: usize = 1 << 10;
/// Encoded data is flushed once it reaches this size, which is tonic's default.
const FLUSH_BYTES: usize = 32 << 10;

pub(crate) fn buffer_settings() -> BufferSettings {
    BufferSettings::new(INITIAL_BYTES, FLUSH_BYTES)
}

/// The codec used by all services.
#[derive(Debug)]
pub(crate) struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: WireMessage, U: WireMessage> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = T::Encoder;
    type Decoder = U::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        T::encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        U::decoder()
    }
}

/// A protobuf message, or the encoded bytes of one.
pub(crate) trait WireMessage: Send + 'static {
    type Encoder: Encoder<Item = Self, Error = Status> + Send;
    type Decoder: Decoder<Item = Self, Error = Status> + Send;

    fn encoder() -> Self::Encoder;
    fn decoder() -> Self::Decoder;
}

impl<T: Message + Default + 'static> WireMessage for T {
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<T>;

    fn encoder() -> Self::Encoder {
        ProstCodec::<T, T>::raw_encoder(buffer_settings())
    }

    fn decoder() -> Self::Decoder {
        ProstCodec::<T, T>::raw_decoder(buffer_settings())
    }
}
