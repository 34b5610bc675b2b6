{{- with .Values.autoscaling }}
{{- if .enabled }}
{{- $pods := printf `namespace="%s", pod=~"%s-[0-9]+"` $.Release.Namespace $.Release.Name }}
{{- $misses := printf `sum(rate(ringcached_forecast_misses_total{%s, scenario="%%s"}[15m]))` $pods }}
{{- $unknown := printf `sum(rate(ringcached_forecast_unknown_hits_total{%s}[15m]))` $pods }}
{{- $reads := printf `(sum(rate(ringcached_namespace_requests_total{%s, result=~"hit|miss"}[15m])) > %v)` $pods .minReadsPerSecond }}
{{- $gain := printf "100 * (%s - %s) / %s" (printf $misses "current") (printf $misses "one_more_node") $reads }}
{{- /* Hits that the simulation cannot explain count as lost, so no pod is removed while it warms up. */}}
{{- $loss := printf "100 * (%s - %s + %s) / %s" (printf $misses "one_fewer_node") (printf $misses "current") $unknown $reads }}
{{- if ge (float64 .removeBelowPoints) (float64 .addAbovePoints) }}
{{- fail "autoscaling.removeBelowPoints must be less than addAbovePoints, or pods would come and go forever" }}
{{- end }}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $.Release.Name }}
  labels:
    {{- include "labels" $ | nindent 4 }}
spec:
  scaleTargetRef:
    kind: StatefulSet
    name: {{ $.Release.Name }}
  minReplicaCount: {{ $.Values.replicas }}
  maxReplicaCount: {{ max .maxReplicas $.Values.replicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      # The forecast looks one pod ahead, and needs time to follow a change.
      behavior:
        scaleUp:
          stabilizationWindowSeconds: 900
          policies: [{ type: Pods, value: 1, periodSeconds: 1800 }]
        scaleDown:
          stabilizationWindowSeconds: 3600
          policies: [{ type: Pods, value: 1, periodSeconds: 1800 }]
  triggers:
    - type: prometheus
      metricType: Value
      metadata:
        serverAddress: {{ .prometheus | quote }}
        threshold: "1"
        # 2 asks for more pods, 0.5 for fewer, and 1 for no change.
        query: |
          (vector(2) and ({{ $gain }} > {{ .addAbovePoints }}))
          or (vector(0.5) and ({{ $loss }} < {{ .removeBelowPoints }}))
          or vector(1)
{{- end }}
{{- end }}
