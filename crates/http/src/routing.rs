//! Routes that are described only when their description is needed.
//!
//! `utoipa_axum`'s own router makes the schemas of every operation while it is put together, which for all routes of a node takes
//! several times as long as the rest of its start. Here a route is a handler, and a function that describes it.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::handler::Handler;
use axum::routing::MethodRouter;
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::HttpMethod;
use utoipa_axum::PathItemExt as _;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::openapi::without_query;

/// The [`Route`] of handlers that have `#[utoipa::path]`, all with the same path.
#[macro_export]
macro_rules! routes {
    ($($($segment:ident)::+),+) => {
        $crate::Route::described_by(|| $crate::described_routes!($($($segment)::+),+))
            $(.on(
                $crate::described_routes!(@path [path()] of $($segment)::+),
                $crate::described_routes!(@path [methods()] of $($segment)::+),
                $($segment)::+,
            ))+
    };
}

/// The operations of one path; made by [`routes!`](crate::routes).
#[derive(Debug)]
pub struct Route<S> {
    path: String,
    methods: MethodRouter<S>,
    describe: fn() -> UtoipaMethodRouter<S>,
}

impl<S: Clone + Send + Sync + 'static> Route<S> {
    #[doc(hidden)]
    pub fn described_by(describe: fn() -> UtoipaMethodRouter<S>) -> Self {
        Self { path: String::new(), methods: MethodRouter::new(), describe }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn on<H: Handler<T, S>, T: 'static>(
        mut self,
        path: String,
        methods: Vec<HttpMethod>,
        handler: H,
    ) -> Self {
        debug_assert!(self.path.is_empty() || self.path == path, "{} and {path} are one route", self.path);
        for method in methods {
            self.methods = self.methods.on(method.to_method_filter(), handler.clone());
        }
        Self { path, ..self }
    }
}

/// The routes of a subsystem, whose handlers have the state `S`. They become a [`Router`], or a
/// [`Fragment`](crate::openapi::Fragment) of a description.
#[derive(Debug)]
pub struct Routes<S>(Vec<Route<S>>);

impl<S> Default for Routes<S> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// With one more route.
    #[must_use]
    pub fn with(mut self, route: Route<S>) -> Self {
        self.0.push(route);
        self
    }

    /// The paths, with their parameters in braces.
    pub fn paths(&self) -> Vec<String> {
        self.0.iter().map(|route| route.path.clone()).collect()
    }

    /// A function that describes all routes.
    pub(crate) fn description(&self) -> impl Fn() -> OpenApi + Send + Sync + use<S> {
        let routes: Vec<_> = self.0.iter().map(|route| route.describe).collect();
        move || described(&routes)
    }

    /// The operations among these that have no parameter in the query.
    pub(crate) fn queryless(&self) -> Queryless {
        let of_route = |route: &Route<S>| {
            let describe = route.describe;
            let find: Find = Box::new(move || without_query(&described(&[describe])));
            Queryless(HashMap::from([(route.path.clone(), vec![Arc::new(LazyLock::new(find))])]))
        };
        self.0.iter().map(of_route).collect()
    }
}

fn described<S: Clone + Send + Sync + 'static>(routes: &[fn() -> UtoipaMethodRouter<S>]) -> OpenApi {
    routes.iter().fold(OpenApiRouter::new(), |router, describe| router.routes(describe())).into_openapi()
}

impl<S: Clone + Send + Sync + 'static> From<Routes<S>> for Router<S> {
    fn from(routes: Routes<S>) -> Self {
        routes.0.into_iter().fold(Self::new(), |router, route| router.route(&route.path, route.methods))
    }
}

type Find = Box<dyn FnOnce() -> BTreeSet<String> + Send>;

/// The operations of one route that take no query, each as `GET /path`.
type OfRoute = Arc<LazyLock<BTreeSet<String>, Find>>;

/// The operations that have no parameter in the query. A route is described when its path is first asked about.
#[derive(Clone, Default)]
pub struct Queryless(HashMap<String, Vec<OfRoute>>);

impl Queryless {
    /// Whether the operation is one of them; the path has its parameters in braces.
    pub fn contains(&self, method: &str, path: &str) -> bool {
        let operation = format!("{method} {path}");
        self.0.get(path).is_some_and(|routes| routes.iter().any(|route| route.contains(&operation)))
    }
}

impl FromIterator<Self> for Queryless {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        let mut all = Self::default();
        for (path, routes) in parts.into_iter().flat_map(|part| part.0) {
            all.0.entry(path).or_default().extend(routes);
        }
        all
    }
}

impl fmt::Debug for Queryless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queryless").field("paths", &self.0.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    static DESCRIBED: AtomicUsize = AtomicUsize::new(0);

    #[utoipa::path(get, path = "/things", params(("limit" = u32, Query)), responses((status = 200)))]
    async fn list() {}

    #[utoipa::path(post, path = "/things", responses((status = 200)))]
    async fn create() {}

    fn counted() -> UtoipaMethodRouter {
        DESCRIBED.fetch_add(1, Ordering::Relaxed);
        utoipa_axum::routes!(list, create)
    }

    #[test]
    fn a_route_is_described_once_and_only_when_its_path_is_asked_about() {
        let routes = Routes::default().with(Route { describe: counted, ..routes!(list, create) });
        assert_eq!(routes.paths(), ["/things"]);
        let queryless = routes.queryless();
        assert!(Router::from(routes).has_routes() && !queryless.contains("POST", "/others"));
        assert_eq!(DESCRIBED.load(Ordering::Relaxed), 0);
        assert!(queryless.contains("POST", "/things") && !queryless.contains("GET", "/things"));
        assert_eq!(DESCRIBED.load(Ordering::Relaxed), 1);
    }
}
