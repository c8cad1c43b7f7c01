{{- define "bowline.labels" -}}
{ app.kubernetes.io/name: bowline, app.kubernetes.io/instance: {{ .Release.Name | quote }} }
{{- end }}

{{- define "bowline.settings" -}}
{{- $seeds := list }}
{{- range until 3 }}
{{- $seeds = append $seeds (printf "%s-%d.%s-peers:7946" $.Release.Name . $.Release.Name) }}
{{- end }}
{{- mergeOverwrite (.Files.Get "files/bowline.yaml" | fromYaml) .Values.settings (dict "cluster" (dict "seeds" $seeds)) | toYaml }}
{{- end }}
