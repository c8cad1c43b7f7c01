# Little memory and few cores. Contracts have at most 8 pages of 64 KiB, which the chain keeps from its first block on: leave `wasm`
# out for a chain that has begun with more.
execution:
  workers: 2
  memory_limit: 16
wasm:
  max_memory_pages: 8
mempool:
  max_size: 5000
