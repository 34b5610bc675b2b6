{{- define "labels" -}}
app.kubernetes.io/name: ringcached
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
