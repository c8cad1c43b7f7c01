apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "bowline.labels" . }}
spec:
  selector: {{ include "bowline.labels" . }}
  ports:
    - { name: api, port: 8080, targetPort: api }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "bowline.labels" . }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{ include "bowline.labels" . }}
  ports:
    - { name: cluster, port: 7946, targetPort: cluster }
