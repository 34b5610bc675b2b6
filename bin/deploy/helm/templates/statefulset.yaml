apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  # All pods start at once. Updates still replace them one at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "labels" . | nindent 8 }}
    spec:
      {{- $pod := omit .Values.pod "containers" "volumes" }}
      {{- mergeOverwrite (include "pod" . | fromYaml) $pod | toYaml | nindent 6 }}
      containers:
        - name: ringcached
          image: {{ .Values.image | default (print "ringcached:" .Chart.AppVersion) }}
          args:
            {{- range $name, $value := .Values.options }}
            {{- if or (kindIs "bool" $value) (eq $name "verbose") }}
            {{- range until (int $value) }}
            - --{{ $name }}
            {{- end }}
            {{- else if kindIs "slice" $value }}
            {{- range $value }}
            - {{ printf "--%s=%s" $name (include "text" .) | quote }}
            {{- end }}
            {{- else }}
            - --{{ $name }}={{ include "text" $value }}
            {{- end }}
            {{- end }}
            {{- range $application := .Values.prefixPorts }}
            {{- range .prefixes }}
            - {{ printf "--prefix-listen=%d=%s" (int $application.port) . | quote }}
            {{- end }}
            {{- end }}
          env:
            - name: RINGCACHED_ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # A pod that comes back under the same name gets its keys back.
            - name: RINGCACHED_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes 1.35 and later copy this label from the machine. If it is missing, zones are not used.
            - name: RINGCACHED_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: RINGCACHED_MEMORY
              value: {{ .Values.memory | quote }}
            - name: RINGCACHED_PORT
              value: "11211"
            - name: RINGCACHED_LISTEN
              value: 0.0.0.0
            - name: RINGCACHED_PEER_LISTEN
              value: 0.0.0.0:7946
            - name: RINGCACHED_ADMIN_LISTEN
              value: 0.0.0.0:12211
            # Keeps out pods of other releases, which may inherit our old IP addresses and share our secret.
            - name: RINGCACHED_CLUSTER
              value: {{ include "cluster" . | quote }}
            - name: RINGCACHED_JOIN
              value: dns://{{ .Release.Name }}-peers:7946
            - name: RINGCACHED_SECRET_FILE
              value: /etc/ringcached/secret
          ports:
            - name: memcache
              containerPort: 11211
            - name: admin
              containerPort: 12211
            {{- range $name, $application := .Values.prefixPorts }}
            - name: {{ $name | quote }}
              containerPort: {{ $application.port }}
            {{- end }}
          resources:
            requests:
              cpu: {{ .Values.cpu }}
              memory: {{ $memory := printf "%dMi" (add 128 (div (mul 5 .Values.memory) 4)) }}{{ $memory }}
            limits:
              memory: {{ $memory }}
          # A node that is waiting for its peers is alive but not ready, so this probe uses /livez.
          startupProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 1
            # The port only answers once a warm file has been read. Allow for a slow disk, at 20 MiB/s.
            failureThreshold: {{ add 60 (div .Values.memory 20) }}
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A hung node cannot hand over its data, so there is no point in waiting for it.
            terminationGracePeriodSeconds: 10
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
            - name: secret
              mountPath: /etc/ringcached
              readOnly: true
        {{- with .Values.pod.containers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default .Release.Name }}
        {{- with .Values.pod.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
