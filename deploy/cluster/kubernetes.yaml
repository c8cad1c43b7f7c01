# A cluster of three nodes. README.md has the steps for the first start.
apiVersion: v1
kind: ConfigMap
metadata:
  name: caxton
data:
  config.yaml: |
    server:
      host: 0.0.0.0
    cluster:
      enabled: true
    coordination:
      cluster:
        bind_addr: 0.0.0.0:7946
        bootstrap_expect: 3
    security:
      cluster:
        mtls:
          enabled: true
          ca_cert: /etc/caxton/certs/ca.crt
---
apiVersion: v1
kind: Service
metadata:
  name: caxton-peers
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app: caxton }
  ports:
    - { name: cluster, port: 7946, targetPort: cluster }
---
apiVersion: v1
kind: Service
metadata:
  name: caxton
spec:
  selector: { app: caxton }
  ports:
    - { name: api, port: 8080, targetPort: api }
---
# The member that holds the event log. Change the pod after `cluster choose-log`.
apiVersion: v1
kind: Service
metadata:
  name: caxton-log
spec:
  selector: { app: caxton, statefulset.kubernetes.io/pod-name: caxton-0 }
  ports:
    - { name: api, port: 8080, targetPort: api }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caxton
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: caxton }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caxton
spec:
  serviceName: caxton-peers
  replicas: 3
  # After a full outage, no node is ready until a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app: caxton }
  template:
    metadata:
      labels: { app: caxton }
    spec:
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: caxton }
      containers:
        - name: caxton
          image: bowline:0.6.0
          command:
            - caxton
            - server
            - start
            - --join=caxton-0.caxton-peers:7946,caxton-1.caxton-peers:7946,caxton-2.caxton-peers:7946
            - --advertise-addr=$(CAXTON_NODE_ID).caxton-peers:7946
          env:
            - name: CAXTON_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: CAXTON_DATA_DIR, value: /var/lib/bowline/data }
            - { name: BOWLINE_DATA, value: /var/lib/bowline/data }
          ports:
            - { name: api, containerPort: 8080 }
            - { name: cluster, containerPort: 7946 }
          # There is no liveness probe, because a stopped or joining node serves no HTTP.
          readinessProbe:
            exec:
              command: [sh, -c, "curl --fail --silent 127.0.0.1:9090/metrics | grep -qx 'caxton_cluster_degraded 0'"]
            periodSeconds: 5
            timeoutSeconds: 4
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: "1", memory: 512Mi }
            limits: { memory: 4Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/bowline }
            - { name: data, mountPath: /var/backups/bowline, subPath: backups }
            - { name: config, mountPath: /etc/caxton/config.yaml, subPath: config.yaml }
            - { name: certs, mountPath: /etc/caxton/certs, readOnly: true }
      volumes:
        - name: config
          configMap: { name: caxton }
        - name: certs
          secret: { secretName: caxton-ca }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
