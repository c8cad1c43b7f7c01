//! Routes, declared by the `#[utoipa::path]` annotations of their handlers.
//!
//! Outside a crate's unit tests an annotation yields only its method and path (see `bowline-route-macros`). Handlers are
//! type-erased, so axum's service stack is compiled once per state type instead of once per handler.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;
use utoipa::__dev::{SchemaReferences, Tags};
use utoipa::openapi::path::{HttpMethod, Operation, Paths};
use utoipa::openapi::{OpenApi, RefOr, Schema};
use utoipa_axum::PathItemExt as _;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

/// The [`Route`] of handlers that have `#[utoipa::path]`, all with the same path.
#[macro_export]
macro_rules! routes {
    ($($($segment:ident)::+),+) => {
        $crate::Route::default()
            $(.on(<$crate::endpoint!($($segment)::+) as $crate::AnnotatedHandler>::annotation, $($segment)::+))+
    };
}

/// The type that `#[utoipa::path]` generates for a handler.
#[doc(hidden)]
pub trait AnnotatedHandler {
    fn annotation() -> RouteAnnotation;
}

/// The content of a `#[utoipa::path]` attribute.
#[doc(hidden)]
#[derive(Clone)]
pub struct RouteAnnotation {
    path: String,
    methods: Vec<HttpMethod>,
    describe: fn(&mut Schemas) -> Operation,
}

type Schemas = Vec<(String, RefOr<Schema>)>;

impl RouteAnnotation {
    pub fn undocumented(path: &str, method: HttpMethod) -> Self {
        Self { path: path.to_owned(), methods: vec![method], describe: |_| Operation::new() }
    }
}

impl<P: utoipa::Path + SchemaReferences + for<'t> Tags<'t>> AnnotatedHandler for P {
    fn annotation() -> RouteAnnotation {
        let describe = |schemas: &mut Schemas| {
            P::schemas(schemas);
            let mut operation = P::operation();
            for tag in P::tags() {
                operation.tags.get_or_insert_default().push(tag.to_owned());
            }
            operation
        };
        RouteAnnotation { path: P::path(), methods: P::methods(), describe }
    }
}

/// The operations of one path; made by [`routes!`](crate::routes).
pub struct Route<S> {
    path: String,
    methods: MethodRouter<S>,
    annotations: Vec<RouteAnnotation>,
}

impl<S: Clone> Default for Route<S> {
    fn default() -> Self {
        Self { path: String::new(), methods: MethodRouter::new(), annotations: Vec::new() }
    }
}

impl<S> std::fmt::Debug for Route<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Route").field("path", &self.path).finish_non_exhaustive()
    }
}

impl<S: Clone + Send + Sync + 'static> Route<S> {
    #[doc(hidden)]
    #[must_use]
    pub fn on<T>(
        self,
        annotation: fn() -> RouteAnnotation,
        handler: impl Handler<T, S, Future = ResponseFuture>,
    ) -> Self {
        self.on_erased(
            annotation,
            TypeErasedHandler(Arc::new(move |request, state| handler.clone().call(request, state))),
        )
    }

    /// Lets the path's last parameter contain slashes.
    #[must_use]
    pub fn spanning_segments(mut self) -> Self {
        if let Some(brace) = self.path.rfind('{') {
            self.path.insert(brace + 1, '*');
        }
        self
    }

    #[inline(never)]
    fn on_erased(mut self, annotation: fn() -> RouteAnnotation, handler: TypeErasedHandler<S>) -> Self {
        let annotation = annotation();
        let path = annotation.path.clone();
        debug_assert!(
            self.path.is_empty() || self.path == path,
            "{} and {path} are the same route",
            self.path
        );
        for method in &annotation.methods {
            self.methods = self.methods.on(method.to_method_filter(), handler.clone());
        }
        self.annotations.push(annotation);
        Self { path, ..self }
    }
}

/// For listeners that nest routes or add middleware to some of them, which [`OpenApiRouter`] supports.
impl<S> From<Route<S>> for UtoipaMethodRouter<S> {
    fn from(route: Route<S>) -> Self {
        let mut schemas = Schemas::new();
        let mut paths = Paths::new();
        for RouteAnnotation { path, methods, describe } in route.annotations {
            paths.add_path_operation(path, methods, describe(&mut schemas));
        }
        (schemas, paths, route.methods)
    }
}

/// The routes of a subsystem, whose handlers have the state `S`.
#[derive(Debug)]
pub struct Routes<S>(Vec<Route<S>>);

impl<S> Default for Routes<S> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Adds a route.
    #[must_use]
    pub fn with(mut self, route: Route<S>) -> Self {
        self.0.push(route);
        self
    }

    /// The paths, with their parameters in braces.
    pub fn paths(&self) -> Vec<String> {
        self.0.iter().map(|route| route.path.clone()).collect()
    }

    /// The OpenAPI document of these routes. Its operations are empty except in the unit tests of the handlers' crate.
    pub fn into_openapi(self) -> OpenApi {
        let empty = OpenApiRouter::with_openapi(OpenApi::default());
        self.0.into_iter().fold(empty, |router, route| router.routes(route.into())).into_openapi()
    }
}

impl<S: Clone + Send + Sync + 'static> From<Routes<S>> for Router<S> {
    fn from(routes: Routes<S>) -> Self {
        let mut router = Self::new();
        for route in routes.0 {
            router = router.route(&route.path, route.methods);
        }
        router
    }
}

type ResponseFuture = BoxFuture<'static, Response>;

#[derive(Clone)]
struct TypeErasedHandler<S>(Arc<dyn Fn(Request, S) -> ResponseFuture + Send + Sync>);

impl<S: Clone + 'static> Handler<(), S> for TypeErasedHandler<S> {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: S) -> ResponseFuture {
        (self.0)(request, state)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[utoipa::path(get, path = "/things", tag = "things", params(("limit" = u32, Query)), responses((status = 200)))]
    async fn list() {}

    #[utoipa::path(post, path = "/things", request_body = crate::EmptyJsonBody, responses((status = 200)))]
    async fn create() {}

    #[test]
    fn openapi_output_matches_utoipa_axum() {
        let routes = || Routes::<()>::default().with(routes!(list, create));
        assert_eq!(routes().paths(), ["/things"]);
        assert!(Router::from(routes()).has_routes());
        let expected =
            OpenApiRouter::<()>::with_openapi(OpenApi::default()).routes(utoipa_axum::routes!(list, create));
        assert_eq!(json!(routes().into_openapi()), json!(expected.into_openapi()));
    }
}
