# Clients connect here. Each connection goes to one of the pods that are ready, in the client's zone if there is one.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "labels" . | nindent 4 }}
spec:
  {{- $ports := list (dict "name" "memcache" "port" 11211 "targetPort" "memcache") }}
  {{- range $name, $port := include "namespace-ports" . | fromYaml }}
  {{- $ports = append $ports (dict "name" $name "port" $port "targetPort" $name) }}
  {{- end }}
  {{- $spec := dict "selector" (include "labels" . | fromYaml) "ports" $ports }}
  {{- mergeOverwrite $spec .Values.service | toYaml | nindent 2 }}
---
# The pods find each other through this name, so it has to list them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "labels" . | nindent 4 }}
  ports:
    - name: peers
      port: 7946
      protocol: UDP
    - name: admin
      port: 12211
