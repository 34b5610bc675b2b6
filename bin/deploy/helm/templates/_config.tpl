{{- /* The config file of all pods. */}}
{{- define "config" -}}
{{- $options := dict "memory" .Values.memory "port" 11211 "listen" "0.0.0.0" "peer-listen" "0.0.0.0:7946" }}
{{- $_ := set $options "admin-listen" "0.0.0.0:12211" }}
{{- $_ := set $options "secret-file" "/etc/ringcached/secret" }}
{{- $_ := set $options "join" (printf "dns://%s-peers:7946" .Release.Name) }}
{{- /* Keeps out pods of other releases, which may inherit our old IP addresses and share our secret. */}}
{{- $_ := set $options "cluster" (include "cluster" .) }}
{{- if include "volume" . }}
{{- $_ := set $options "warm-file" "/var/lib/ringcached/memory" }}
{{- end }}
{{- if .Values.flash.enabled }}
{{- $_ := set $options "flash" (printf "/var/lib/ringcached/flash:%sm" (include "flash-mebibytes" .)) }}
{{- end }}
{{- include "settings" (mergeOverwrite $options .Values.options) | trim }}
{{- with .Values.remotes }}
[remotes]
{{- include "settings" . }}
{{- end }}
{{- range $kind, $tables := pick .Values "namespaces" "users" "regions" "fleets" }}
{{- range $name, $table := $tables }}
{{- if $table }}
[{{ $kind }}.{{ toJson $name }}]
{{- include "settings" $table }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Strings, numbers and lists are the same in JSON and TOML, and `toToml` would turn integers into floats. */}}
{{- define "settings" -}}
{{- range $name, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The ports of the namespaces, by a name that Kubernetes accepts. Several namespaces may share one. */}}
{{- define "namespace-ports" -}}
{{- $ports := dict }}
{{- range .Values.namespaces }}
{{- with (.).port }}{{ $_ := set $ports (printf "memcache-%d" (int .)) . }}{{ end }}
{{- end }}
{{- toYaml $ports }}
{{- end }}
