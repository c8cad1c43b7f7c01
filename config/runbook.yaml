# Every listener at the port that the runbooks name, on every address of the machine. Secrets and addresses of servers come
# from the environment (`bowline config env`); everything that is not here has its default (`bowline config dump`).
api:
  host: 0.0.0.0
  port: 8080
indexer:
  status_address: 0.0.0.0:42069
approvals:
  address: 0.0.0.0:3001
# Served once `casper.network` and `casper.nodes` name a network.
casper:
  rest_address: 0.0.0.0:18888
  sse_address: 0.0.0.0:19999
  admin_address: 0.0.0.0:18887
log:
  format: json
