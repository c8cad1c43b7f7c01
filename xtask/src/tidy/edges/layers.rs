//! The table of the layers in `ARCHITECTURE.md`: each workspace crate, and the crates that it may depend on.
//!
//! A new crate needs a row here. The rules that apply the table are in the parent module.

/// One crate of the workspace and its allowed dependencies.
pub(super) struct CrateLayerRule {
    pub(super) name: &'static str,
    pub(super) layer: u8,
    pub(super) may_use: &'static [&'static str],
}

const ASYNC_TRAIT: &str = "bowline-async-trait";
const CONFORMANCE: &str = "bowline-conformance";
const DURABLE: &str = "bowline-durable";
const FILES: &str = "bowline-files";
const TEST_SERVERS: &str = "bowline-test-servers";
const PROJECTION: &str = "bowline-projection";
const ROUTE_MACROS: &str = "bowline-route-macros";
const SHARED_FEATURES: &str = "bowline-shared-features";
const TYPES: &str = "bowline-types";
const VES: &str = "bowline-ves";
const RECORDS: &str = "bowline-records";
const WORKFLOW: &str = "bowline-workflow";
const TLOG: &str = "bowline-tlog";
const WITNESS: &str = "bowline-witness";
const CHECKPOINTS: &str = "bowline-checkpoints";
const VERIFY: &str = "bowline-verify";
pub(super) const RUNTIME: &str = "bowline-runtime";
pub(super) const STORE: &str = "bowline-store";
pub(super) const HTTP: &str = "bowline-http";
const EVM: &str = "bowline-evm";
const WASM: &str = "bowline-wasm";
const WIRE: &str = "bowline-wire";
const ACCUMULATE: &str = "bowline-accumulate";
pub(super) const EVENT_LOG: &str = "bowline-event-log";
const SCHEMAS: &str = "bowline-schemas";
const CAUSATION: &str = "bowline-causation";
const STORIES: &str = "bowline-stories";
const SUBSYSTEM: &str = "bowline-subsystem";
const OUTBOUND: &str = "bowline-outbound";
const DELIVERIES: &str = "bowline-deliveries";
const AGENTS: &str = "bowline-agents";
const ANCHOR: &str = "bowline-anchor";
const APPROVALS: &str = "bowline-approvals";
const ARCHIVE: &str = "bowline-archive";
const ERASURE: &str = "bowline-erasure";
const CASPER: &str = "bowline-casper";
const CENSUS: &str = "bowline-census";
const CHAIN: &str = "bowline-chain";
const CLUSTER: &str = "bowline-cluster";
const COORDINATOR: &str = "bowline-coordinator";
const CONSUMERS: &str = "bowline-consumers";
const ACTIONS: &str = "bowline-actions";
const INBOUND: &str = "bowline-inbound";
const INDEXER: &str = "bowline-indexer";
const TRIGGERS: &str = "bowline-triggers";
pub(super) const GATEWAY: &str = "bowline-gateway";
pub(super) const NODE: &str = "bowline-node";
const IMPORTER: &str = "bowline-importer";
const CLIENT: &str = "bowline-client";
const CLI: &str = "bowline-cli";
const TERMINAL: &str = "bowline-terminal";
const COMMANDS: &str = "bowline-commands";
const ORIGINALS: &str = "bowline-originals";
const DEMO: &str = "bowline-demo";
const BENCH: &str = "bowline-bench";
const SIMULATION: &str = "bowline-simulation";

pub(super) const LAYERS: &[CrateLayerRule] = &[
    CrateLayerRule { name: TYPES, layer: 0, may_use: &[] },
    CrateLayerRule { name: VES, layer: 0, may_use: &[TYPES] },
    CrateLayerRule { name: RECORDS, layer: 0, may_use: &[TYPES, VES] },
    CrateLayerRule { name: WORKFLOW, layer: 0, may_use: &[TYPES, VES, RECORDS, ROUTE_MACROS] },
    CrateLayerRule { name: TLOG, layer: 0, may_use: &[TYPES, VES] },
    CrateLayerRule { name: VERIFY, layer: 0, may_use: &[TYPES, VES, RECORDS, TLOG, WORKFLOW, ROUTE_MACROS] },
    CrateLayerRule { name: "bowline-verify-wasm", layer: 0, may_use: &[VERIFY] },
    CrateLayerRule { name: RUNTIME, layer: 0, may_use: &[TYPES, ASYNC_TRAIT] },
    CrateLayerRule { name: ASYNC_TRAIT, layer: 0, may_use: &[] },
    CrateLayerRule { name: ROUTE_MACROS, layer: 0, may_use: &[] },
    CrateLayerRule { name: "bowline-workspace-hack", layer: 0, may_use: &[RUNTIME, DURABLE] },
    CrateLayerRule { name: SHARED_FEATURES, layer: 0, may_use: &[] },
    CrateLayerRule { name: FILES, layer: 0, may_use: &[TYPES] },
    CrateLayerRule { name: WIRE, layer: 0, may_use: &[TYPES] },
    CrateLayerRule { name: DURABLE, layer: 0, may_use: &[] },
    CrateLayerRule { name: TEST_SERVERS, layer: 0, may_use: &[] },
    CrateLayerRule { name: STORE, layer: 1, may_use: &[TYPES, VES, RUNTIME] },
    CrateLayerRule { name: PROJECTION, layer: 1, may_use: &[TYPES, RUNTIME, STORE] },
    CrateLayerRule { name: CONFORMANCE, layer: 1, may_use: &[TYPES, VES, STORE, TEST_SERVERS] },
    CrateLayerRule { name: HTTP, layer: 1, may_use: &[TYPES, WIRE, VES, RUNTIME, STORE, ROUTE_MACROS] },
    CrateLayerRule { name: EVM, layer: 1, may_use: &[TYPES, WIRE, RUNTIME] },
    CrateLayerRule { name: WASM, layer: 1, may_use: &[VES] },
    CrateLayerRule { name: "bowline-wasm-oracle", layer: 1, may_use: &[WASM] },
    CrateLayerRule { name: ACCUMULATE, layer: 1, may_use: &[TYPES, WIRE, VES, RUNTIME] },
    CrateLayerRule { name: EVENT_LOG, layer: 2, may_use: &[TYPES, VES, TLOG, RUNTIME, STORE] },
    CrateLayerRule { name: WITNESS, layer: 2, may_use: &[TYPES, VES, TLOG, RUNTIME, DURABLE] },
    CrateLayerRule {
        name: CHECKPOINTS,
        layer: 3,
        may_use: &[
            TYPES,
            WIRE,
            VES,
            TLOG,
            RUNTIME,
            STORE,
            PROJECTION,
            HTTP,
            EVENT_LOG,
            SUBSYSTEM,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule { name: CAUSATION, layer: 2, may_use: &[TYPES, RECORDS, VES, RUNTIME, STORE, EVENT_LOG] },
    CrateLayerRule { name: SCHEMAS, layer: 2, may_use: &[TYPES, VES, RUNTIME, STORE] },
    CrateLayerRule { name: CLUSTER, layer: 2, may_use: &[TYPES, RUNTIME, DURABLE] },
    CrateLayerRule {
        name: SUBSYSTEM,
        layer: 2,
        may_use: &[TYPES, RUNTIME, STORE, HTTP, EVENT_LOG, CAUSATION],
    },
    CrateLayerRule {
        name: ARCHIVE,
        layer: 2,
        may_use: &[TYPES, RECORDS, RUNTIME, STORE, PROJECTION, HTTP, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule { name: OUTBOUND, layer: 2, may_use: &[CAUSATION, RUNTIME, TYPES, WIRE] },
    CrateLayerRule {
        name: DELIVERIES,
        layer: 2,
        may_use: &[OUTBOUND, TYPES, VES, RUNTIME, STORE, EVENT_LOG, CAUSATION, SUBSYSTEM],
    },
    CrateLayerRule {
        name: AGENTS,
        layer: 3,
        may_use: &[
            TYPES,
            VES,
            RUNTIME,
            STORE,
            DURABLE,
            HTTP,
            WASM,
            EVENT_LOG,
            CAUSATION,
            SUBSYSTEM,
            CLUSTER,
            OUTBOUND,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: ANCHOR,
        layer: 3,
        may_use: &[TYPES, VES, RUNTIME, STORE, PROJECTION, HTTP, EVM, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: APPROVALS,
        layer: 3,
        may_use: &[
            TYPES,
            WORKFLOW,
            VERIFY,
            WIRE,
            FILES,
            VES,
            RUNTIME,
            STORE,
            PROJECTION,
            HTTP,
            EVENT_LOG,
            CAUSATION,
            SUBSYSTEM,
            DELIVERIES,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: INDEXER,
        layer: 3,
        may_use: &[
            TYPES,
            FILES,
            VES,
            RUNTIME,
            STORE,
            PROJECTION,
            HTTP,
            EVM,
            EVENT_LOG,
            CAUSATION,
            SUBSYSTEM,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: CASPER,
        layer: 3,
        may_use: &[TYPES, WIRE, VES, RUNTIME, STORE, PROJECTION, HTTP, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: CENSUS,
        layer: 3,
        may_use: &[TYPES, RUNTIME, STORE, PROJECTION, HTTP, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: CHAIN,
        layer: 3,
        may_use: &[
            TYPES,
            FILES,
            RECORDS,
            WIRE,
            VES,
            RUNTIME,
            STORE,
            DURABLE,
            PROJECTION,
            HTTP,
            WASM,
            ACCUMULATE,
            EVENT_LOG,
            CAUSATION,
            SUBSYSTEM,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: COORDINATOR,
        layer: 3,
        may_use: &[TYPES, VES, RUNTIME, STORE, DURABLE, HTTP, EVENT_LOG, SUBSYSTEM, CLUSTER, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: ERASURE,
        layer: 3,
        may_use: &[TYPES, VES, RUNTIME, STORE, HTTP, EVENT_LOG, CAUSATION, SUBSYSTEM, ARCHIVE, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: STORIES,
        layer: 3,
        may_use: &[TYPES, VERIFY, VES, RUNTIME, STORE, HTTP, EVENT_LOG, CAUSATION, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: ACTIONS,
        layer: 3,
        may_use: &[
            TYPES,
            VES,
            WORKFLOW,
            RUNTIME,
            STORE,
            HTTP,
            SCHEMAS,
            CAUSATION,
            SUBSYSTEM,
            DELIVERIES,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: INBOUND,
        layer: 3,
        may_use: &[TYPES, VES, RUNTIME, STORE, HTTP, EVENT_LOG, CAUSATION, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: CONSUMERS,
        layer: 3,
        may_use: &[TYPES, RUNTIME, STORE, HTTP, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: TRIGGERS,
        layer: 3,
        may_use: &[
            TYPES,
            VES,
            RUNTIME,
            STORE,
            HTTP,
            EVENT_LOG,
            CAUSATION,
            SUBSYSTEM,
            DELIVERIES,
            ROUTE_MACROS,
        ],
    },
    CrateLayerRule {
        name: GATEWAY,
        layer: 4,
        may_use: &[TYPES, VES, RUNTIME, STORE, HTTP, EVENT_LOG, SCHEMAS, CAUSATION, SUBSYSTEM, ROUTE_MACROS],
    },
    CrateLayerRule {
        name: NODE,
        layer: 5,
        may_use: &[
            TYPES,
            WIRE,
            FILES,
            VES,
            RUNTIME,
            STORE,
            DURABLE,
            HTTP,
            EVM,
            EVENT_LOG,
            CAUSATION,
            STORIES,
            SCHEMAS,
            PROJECTION,
            SUBSYSTEM,
            DELIVERIES,
            AGENTS,
            ANCHOR,
            APPROVALS,
            ARCHIVE,
            ERASURE,
            CHECKPOINTS,
            CASPER,
            CENSUS,
            CHAIN,
            CONSUMERS,
            COORDINATOR,
            ACTIONS,
            INBOUND,
            INDEXER,
            TRIGGERS,
            GATEWAY,
        ],
    },
    CrateLayerRule {
        name: IMPORTER,
        layer: 6,
        may_use: &[
            TYPES, FILES, VES, RUNTIME, STORE, HTTP, EVENT_LOG, CAUSATION, SCHEMAS, WORKFLOW, APPROVALS,
            CASPER, INDEXER, TRIGGERS, NODE,
        ],
    },
    CrateLayerRule { name: CLIENT, layer: 6, may_use: &[TYPES, WIRE, VES] },
    CrateLayerRule {
        name: TERMINAL,
        layer: 6,
        may_use: &[VERIFY, WITNESS, CLIENT, FILES, NODE, RUNTIME, TYPES, VES],
    },
    CrateLayerRule {
        name: COMMANDS,
        layer: 6,
        may_use: &[
            ACCUMULATE,
            ACTIONS,
            AGENTS,
            ANCHOR,
            APPROVALS,
            ARCHIVE,
            CASPER,
            CAUSATION,
            CENSUS,
            CHAIN,
            CHECKPOINTS,
            CLIENT,
            CONSUMERS,
            COORDINATOR,
            DELIVERIES,
            ERASURE,
            EVM,
            FILES,
            GATEWAY,
            HTTP,
            IMPORTER,
            INBOUND,
            INDEXER,
            EVENT_LOG,
            NODE,
            RUNTIME,
            SCHEMAS,
            STORE,
            STORIES,
            SUBSYSTEM,
            TERMINAL,
            TLOG,
            TRIGGERS,
            TYPES,
            VERIFY,
            VES,
            WASM,
            WIRE,
            WITNESS,
        ],
    },
    CrateLayerRule {
        name: ORIGINALS,
        layer: 6,
        may_use: &[
            ACCUMULATE,
            AGENTS,
            ANCHOR,
            CHAIN,
            CLIENT,
            COMMANDS,
            COORDINATOR,
            FILES,
            GATEWAY,
            EVENT_LOG,
            NODE,
            RUNTIME,
            STORE,
            TERMINAL,
            TYPES,
            VES,
            WASM,
        ],
    },
    CrateLayerRule {
        name: DEMO,
        layer: 6,
        may_use: &[
            AGENTS,
            ANCHOR,
            APPROVALS,
            CASPER,
            CHAIN,
            CHECKPOINTS,
            CLIENT,
            COMMANDS,
            COORDINATOR,
            DELIVERIES,
            EVM,
            FILES,
            GATEWAY,
            INDEXER,
            EVENT_LOG,
            NODE,
            RUNTIME,
            STORIES,
            TERMINAL,
            TLOG,
            TRIGGERS,
            TYPES,
            VES,
            WIRE,
            WITNESS,
        ],
    },
    CrateLayerRule {
        name: CLI,
        layer: 6,
        may_use: &[COMMANDS, DEMO, IMPORTER, NODE, ORIGINALS, RUNTIME, SHARED_FEATURES, TERMINAL],
    },
    CrateLayerRule {
        name: BENCH,
        layer: 6,
        may_use: &[
            TYPES,
            VES,
            RUNTIME,
            STORE,
            PROJECTION,
            EVM,
            WASM,
            EVENT_LOG,
            DELIVERIES,
            ANCHOR,
            APPROVALS,
            CHAIN,
            INDEXER,
            TRIGGERS,
            NODE,
            CLIENT,
            TEST_SERVERS,
        ],
    },
    CrateLayerRule {
        name: SIMULATION,
        layer: 6,
        may_use: &[TYPES, VES, RUNTIME, STORE, PROJECTION, EVENT_LOG, SUBSYSTEM, DELIVERIES, GATEWAY, NODE],
    },
    CrateLayerRule { name: "xtask", layer: 6, may_use: &[] },
];

/// Crates whose contracts must stay usable without a server and without a database.
pub(super) const PURE_CRATES: [&str; 6] = [TYPES, VES, RECORDS, WORKFLOW, VERIFY, EVENT_LOG];
pub(super) const FORBIDDEN_IN_PURE_CRATES: [&str; 2] = ["axum", "sqlx"];
