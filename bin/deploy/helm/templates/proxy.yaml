{{- if .Values.proxy.enabled }}
{{- if and .Values.proxy.existingSecret (eq .Values.proxy.existingSecret (.Values.existingSecret | default .Release.Name)) }}
{{- fail "proxy.existingSecret: the proxies must not get the cluster's secret, so give them a Secret of their own" }}
{{- end }}
# Applications connect here. Each connection goes to the proxy on the application's own machine.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxy
  labels:
    {{- include "proxy-labels" . | nindent 4 }}
spec:
  internalTrafficPolicy: Local
  selector:
    {{- include "proxy-labels" . | nindent 4 }}
  ports:
    - name: memcache
      port: 11211
    - name: admin
      port: 12211
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-proxy
  labels:
    {{- include "proxy-labels" . | nindent 4 }}
spec:
  # The new pod cannot take over the old one's connections with --upgrade-socket. They end with the old pod's
  # address, and even on the host's network, the kubelet would restart the old container, which would take them back.
  updateStrategy:
    type: {{ .Values.proxy.updateStrategy }}
    {{- if eq .Values.proxy.updateStrategy "RollingUpdate" }}
    # The new pod is ready before the old one stops, so no connection is refused.
    rollingUpdate:
      maxSurge: 10%
      maxUnavailable: 0
    {{- end }}
  selector:
    matchLabels:
      {{- include "proxy-labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "proxy-labels" . | nindent 8 }}
    spec:
      {{- mergeOverwrite (include "proxy-pod" . | fromYaml) .Values.proxy.pod | toYaml | nindent 6 }}
      containers:
        - name: proxy
          image: {{ .Values.image.repository }}:{{ .Values.proxy.tag | default .Values.image.tag | default .Chart.AppVersion }}
          args:
            - proxy
            - --listen=0.0.0.0
            - --admin-listen=0.0.0.0:12211
            - --state-file=/state/proxy
            - --zone=$(ZONE)
            {{- include "proxy-flags" . | trim | nindent 12 }}
          env:
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          ports:
            - name: memcache
              containerPort: 11211
            - name: admin
              containerPort: 12211
          resources:
            requests:
              cpu: {{ .Values.proxy.cpu }}
              memory: {{ .Values.proxy.memory }}Mi
            limits:
              memory: {{ .Values.proxy.memory }}Mi
          # A proxy that reaches no node fails /readyz, but has to stay in the Service to remember deletes.
          readinessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              # Keep serving until the Service has stopped sending new connections here.
              sleep:
                seconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: state
              mountPath: /state
            {{- if .Values.proxy.existingSecret }}
            - name: credentials
              mountPath: /etc/ringcached
              readOnly: true
            {{- end }}
      volumes:
        # Pending removals survive a crash of the container here.
        - name: state
          emptyDir: {}
      {{- with .Values.proxy.existingSecret }}
        - name: credentials
          secret:
            secretName: {{ . }}
      {{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}-proxy
  labels:
    {{- mergeOverwrite (include "proxy-labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "proxy-labels" . | nindent 6 }}
  endpoints:
    - port: admin
{{- end }}
{{- end }}
