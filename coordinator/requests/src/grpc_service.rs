//! Implements a tonic service in a way that compiles quickly.
//!
//! `#[async_trait]` gives each method `where` clauses, under which rustc cannot reuse its proof that
//! a type is `Send`. It then walks all types of the replicated state again for every RPC, which
//! takes longer than compiling the rest of the server.

/// Replaces `#[tonic::async_trait]` on the `impl` of a service. Associated types must come first.
#[macro_export]
macro_rules! grpc_service {
    (impl $service:ident for $server:ty {
        $(type $stream:ident = $stream_type:ty;)*
        $(
            $(#[$attribute:meta])*
            async fn $method:ident(&$self:ident, $request:tt: $input:ty $(,)?) -> $output:ty $body:block
        )*
    }) => {
        impl $service for $server {
            $(type $stream = $stream_type;)*
            $(
                $(#[$attribute])*
                fn $method<'server, 'future>(
                    &'server self,
                    request: $input,
                ) -> $crate::grpc_service::RpcFuture<'future, $output>
                where
                    'server: 'future,
                    Self: 'future,
                {
                    trait Handler: $service {
                        async fn handle_rpc(&self, request: $input) -> $output;
                        fn boxed_rpc(&self, request: $input) -> $crate::grpc_service::RpcFuture<'_, $output>;
                    }
                    impl Handler for $server {
                        async fn handle_rpc(&$self, $request: $input) -> $output $body

                        // This is where `Send` is proved, without `where` clauses.
                        fn boxed_rpc(&self, request: $input) -> $crate::grpc_service::RpcFuture<'_, $output> {
                            Box::pin(self.handle_rpc(request))
                        }
                    }
                    self.boxed_rpc(request)
                }
            )*
        }
    };
}

/// The future that a method of a tonic service returns.
pub type RpcFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
