{{- /* The cluster's name, at most 63 bytes long. Namespaces cannot contain dots, so it is unique to the release. */}}
{{- define "cluster" -}}
{{- $name := print .Release.Name "." .Release.Namespace }}
{{- if gt (len $name) 63 }}{{ trunc 46 $name }}-{{ sha256sum $name | trunc 16 }}{{ else }}{{ $name }}{{ end }}
{{- end }}
