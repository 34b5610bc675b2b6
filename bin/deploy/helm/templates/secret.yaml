{{- if .Values.secret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "labels" . | nindent 4 }}
stringData:
  secret: {{ .Values.secret | quote }}
{{- else if not .Values.existingSecret }}
{{- fail "all pods need the same secret: set `existingSecret` or `secret`" }}
{{- end }}
