# An application with a proxy of its own, which it finds at 127.0.0.1:11211. Copy `initContainers` and `volumes` into
# your pod spec, and set the image to that of your nodes.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: app
  template:
    metadata:
      labels:
        app.kubernetes.io/name: app
    spec:
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: ringcached-proxy
          image: ringcached:0.1.0
          # This makes it a sidecar, which starts before the application and stops after it.
          restartPolicy: Always
          # `ringcached` is the chart's Service. From another namespace, it is `ringcached.NAMESPACE`.
          args: [proxy, --server=ringcached, --zone=$(ZONE), --state-file=/state/proxy, "--admin-listen=0.0.0.0:12211"]
          volumeMounts:
            - name: ringcached-proxy
              mountPath: /state
          env:
            # Kubernetes 1.35 and later copy this label from the machine.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          # /readyz would keep the application from starting while the cache is down.
          startupProbe:
            httpGet:
              path: /livez
              port: 12211
            periodSeconds: 1
            failureThreshold: 60
          resources:
            requests:
              cpu: 100m
              memory: 32Mi
            limits:
              memory: 160Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      volumes:
        # Pending removals survive a crash of the proxy's container here.
        - name: ringcached-proxy
          emptyDir: {}
      containers:
        - name: app
          image: your-application
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
