{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  # The alerts expect job="bowline".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "bowline.labels" . }}
  podMetricsEndpoints:
    - port: api
      authorization:
        credentials: { name: {{ quote .Values.secretName }}, key: BOOTSTRAP_ADMIN_API_KEY }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  # The group `machine` is left out, because it would cover every Kubernetes node.
  groups:
    {{- range (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
    {{- if ne .name "machine" }}
    {{- list . | toYaml | nindent 4 }}
    {{- end }}
    {{- end }}
{{- end }}
