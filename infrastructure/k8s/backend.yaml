# Approvals on Kubernetes, as the deployment `backend` of the runbook: `kubectl apply -f infrastructure/k8s/backend.yaml`.
# Make `.env` with `scripts/make-env.sh` first, name your PostgreSQL and Redis servers in it, and make a secret of it:
# `kubectl create secret generic bowline --from-env-file=.env`. Set the image to one of your registry.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: backend
  labels: &labels
    app: backend
spec:
  replicas: 1
  # The old process must release the volume before the new one starts.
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
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backend
          image: bowline:0.6.0
          # All roles, because no other manifest runs the workers that deliver notifications.
          args: ["serve", "--config", "/etc/bowline/runbook.yaml"]
          envFrom:
            - secretRef: { name: bowline }
          # `kubectl set env deployment/backend CASPER_USE_SIDECAR=false` begins new processes with it.
          env:
            - { name: CASPER_CHAIN_NAME, value: casper-test }
            - { name: CASPER_SIDECAR_URL, value: "http://casper-sidecar:7777/rpc" }
            - { name: CASPER_SIDECAR_SSE_URL, value: "http://casper-sidecar:19999/events" }
            - { name: CASPER_USE_SIDECAR, value: "true" }
            - { name: CASPER_SSE_ENABLED, value: "true" }
          ports:
            - { name: approvals, containerPort: 3001 }
          livenessProbe:
            httpGet: { path: /live, port: approvals }
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: approvals }
            periodSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/bowline }
            - { name: backups, mountPath: /var/backups/bowline }
      volumes:
        # Rotated keys and the marks that detect a database rewind must outlive the pod.
        - name: data
          persistentVolumeClaim: { claimName: backend }
        - name: backups
          persistentVolumeClaim: { claimName: backend-backups }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backend
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 5Gi
---
apiVersion: v1
kind: Service
metadata:
  name: backend
spec:
  selector:
    app: backend
  ports:
    - { name: approvals, port: 3001, targetPort: approvals }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backend-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
