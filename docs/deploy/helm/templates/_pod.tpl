{{- /* Fields of the pods that `pod` in the values can replace. */}}
{{- define "pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile:
    type: RuntimeDefault
# Enough to hand over all memory at 5 MiB/s and then be stuck for `drain-timeout`, with 20 s for the pause
# before the stop and for open requests. A node ends as soon as it is done.
terminationGracePeriodSeconds: {{ include "drain-seconds" . | add 20 (div .Values.memory 5) }}
topologySpreadConstraints:
  {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "labels" $ | nindent 8 }}
  {{- end }}
{{- end }}

{{- /* The option `drain-timeout` in seconds, which the program reads as `600`, `90s`, `1.5 h` and so on. */}}
{{- define "drain-seconds" -}}
{{- $time := include "text" (get .Values.options "drain-timeout" | default "60s") | nospace | replace "_" "" }}
{{- $number := regexFind "^[0-9.]+" $time }}
{{- $seconds := dict "us" 0.000001 "ms" 0.001 "" 1 "s" 1 "m" 60 "h" 3600 }}
{{- $unit := trimPrefix $number $time }}
{{- if not (and $number (hasKey $seconds $unit)) }}
{{- fail (print "options.drain-timeout: expected a time such as 10m, not " $time) }}
{{- end }}
{{- mulf $number (get $seconds $unit) | ceil | int64 }}
{{- end }}

{{- /* A value as text. Large whole numbers would get an exponent. */}}
{{- define "text" -}}
{{- if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}
