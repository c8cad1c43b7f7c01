# Little memory and few cores. Contracts have at most 8 pages of 64 KiB on a new chain. An existing chain keeps its own
# limit, and the node logs a warning.
execution:
  workers: 2
  memory_limit: 16
wasm:
  max_memory_pages: 8
mempool:
  max_size: 5000
