{{- if eq (empty .Values.backup.destination) (empty .Values.backup.claimName) }}
{{- fail "set exactly one of backup.destination and backup.claimName" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "bowline.labels" . }}
data:
  bowline.yaml: |
    {{- include "bowline.settings" . | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "bowline.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "bowline.labels" . }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "bowline.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: 3
  # The cluster forms only when all members run.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "bowline.labels" . }}
  template:
    metadata:
      labels: {{ include "bowline.labels" . }}
      annotations:
        checksum/settings: {{ include "bowline.settings" . | sha256sum | quote }}
    spec:
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      serviceAccountName: {{ .Values.serviceAccountName | quote }}
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.topologyKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote . }}
              labelSelector:
                matchLabels: {{ include "bowline.labels" $ }}
      {{- end }}
      containers:
        - name: bowline
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          args: [serve, --config, /etc/bowline/bowline.yaml]
          envFrom:
            - secretRef: { name: {{ quote .Values.secretName }} }
          env:
            # Naming these keys keeps the pod from starting without them.
            {{- range list "DATABASE_URL" "BOWLINE_SECRETS_KEY" }}
            - name: {{ . }}
              valueFrom: { secretKeyRef: { name: {{ quote $.Values.secretName }}, key: {{ . }} } }
            {{- end }}
            # For commands run with `kubectl exec`.
            - name: BOWLINE_API_KEY
              valueFrom: { secretKeyRef: { name: {{ quote .Values.secretName }}, key: BOOTSTRAP_ADMIN_API_KEY } }
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: NODE_ADDRESS, value: "$(NODE_NAME).{{ .Release.Name }}-peers:7946" }
            # The volume's root belongs to root, and the data folder must be private.
            - { name: BOWLINE_DATA, value: /var/lib/bowline/data }
            - { name: BOWLINE_BACKUP_DESTINATION, value: {{ .Values.backup.destination | default "/var/backups/bowline/backups" | quote }} }
          ports:
            - { name: api, containerPort: 8080 }
            - { name: cluster, containerPort: 7946 }
          # There is no liveness probe, because a stopped or joining member serves no HTTP.
          readinessProbe:
            httpGet: { path: /ready, port: api }
            periodSeconds: 2
            timeoutSeconds: 4
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/bowline }
            - { name: tmp, mountPath: /tmp }
            - { name: settings, mountPath: /etc/bowline/bowline.yaml, subPath: bowline.yaml }
            - { name: certs, mountPath: /etc/bowline/certs, readOnly: true }
            {{- if .Values.backup.claimName }}
            - { name: backups, mountPath: /var/backups/bowline }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: settings, configMap: { name: {{ .Release.Name }} } }
        - { name: certs, secret: { secretName: {{ quote .Values.authoritySecretName }} } }
        {{- with .Values.backup.claimName }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
