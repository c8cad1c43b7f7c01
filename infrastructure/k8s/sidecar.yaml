# A Casper sidecar on Kubernetes: `kubectl apply -f infrastructure/k8s/sidecar.yaml`.
# Set `NODE_HOST` to a node of the network first, and the image to one of your registry. One replica, since the store is a file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: casper-sidecar
data:
  # The same text as `config/casper-sidecar.toml`.
  config.toml: |
    # The settings of `casper-sidecar`, in the original's format. Every key may be left out; `${NAME}` and `${NAME:-default}` are variables.

    # The network of the nodes. Without it the first node that answers is asked.
    # network_name = "casper-test"

    [rpc_server.main_server]
    enable_server = true
    ip_address = "0.0.0.0"
    port = 7777
    # Calls a second of one method from one address.
    qps_limit = 100

    [rpc_server.speculative_exec_server]
    enable_server = false
    port = 7778

    # The node's binary port.
    [rpc_server.node_client]
    ip_address = "${NODE_HOST:-casper-node}"
    port = 28101

    # Nodes whose events are followed; repeat the table for more of them.
    [[sse_server.connections]]
    ip_address = "${NODE_HOST:-casper-node}"
    sse_port = 18101
    rest_port = 14101

    [sse_server.event_stream_server]
    port = 19999
    max_concurrent_subscribers = 1000

    [storage]
    storage_folder = "/data/sidecar"

    [rest_api_server]
    port = 18888

    [admin_api_server]
    port = 18887
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: casper-sidecar
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 50Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: casper-sidecar
  labels: &labels
    app: casper-sidecar
spec:
  replicas: 1
  # The old process must have left the volume before the new one begins.
  strategy:
    type: Recreate
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: casper-sidecar
          image: bowline:0.6.0
          command: ["/usr/bin/casper-sidecar", "--path-to-config", "/etc/casper-sidecar/config.toml"]
          env:
            - name: NODE_HOST
              value: casper-node
          ports:
            - { name: rpc, containerPort: 7777 }
            - { name: rest, containerPort: 18888 }
            - { name: admin, containerPort: 18887 }
            - { name: events, containerPort: 19999 }
          # It lives while its network is away, and what is stored is served.
          livenessProbe:
            httpGet: { path: /health, port: admin }
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /block, port: rest }
            periodSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /data/sidecar }
            - { name: backups, mountPath: /var/backups/bowline }
            - { name: config, mountPath: /etc/casper-sidecar, readOnly: true }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: casper-sidecar }
        - name: backups
          persistentVolumeClaim: { claimName: casper-sidecar-backups }
        - name: config
          configMap: { name: casper-sidecar }
---
apiVersion: v1
kind: Service
metadata:
  name: casper-sidecar
spec:
  selector:
    app: casper-sidecar
  ports:
    - { name: rpc, port: 7777, targetPort: rpc }
    - { name: rest, port: 18888, targetPort: rest }
    - { name: admin, port: 18887, targetPort: admin }
    - { name: events, port: 19999, targetPort: events }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: casper-sidecar-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 50Gi
