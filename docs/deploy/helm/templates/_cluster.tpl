{{- /* The cluster's name, which has at most 63 bytes. No namespace has a dot, so no two releases share a name. */}}
{{- define "cluster" -}}
{{- $name := print .Release.Name "." .Release.Namespace }}
{{- if gt (len $name) 63 }}{{ trunc 46 $name }}-{{ sha256sum $name | trunc 16 }}{{ else }}{{ $name }}{{ end }}
{{- end }}
