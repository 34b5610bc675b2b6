# Three nodes for `kubectl apply -f`, without Helm. Set `image` to where your registry has it. First, make the secret:
#   kubectl create secret generic ringcached --from-literal=secret="$(openssl rand -base64 32)"
# This file comes from the chart:
#   helm template ringcached docs/deploy/helm --namespace default --set existingSecret=ringcached
---
# When machines are emptied, one pod after the other moves.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringcached
  labels:
    app.kubernetes.io/name: ringcached
    app.kubernetes.io/instance: ringcached
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: ringcached
      app.kubernetes.io/instance: ringcached

---
# For clients: each connection goes to one of the pods that serve.
apiVersion: v1
kind: Service
metadata:
  name: ringcached
  labels:
    app.kubernetes.io/name: ringcached
    app.kubernetes.io/instance: ringcached
spec:
  ports:
  - name: memcache
    port: 11211
    targetPort: memcache
  selector:
    app.kubernetes.io/instance: ringcached
    app.kubernetes.io/name: ringcached
---
# For the pods, which find each other by this name before they serve.
apiVersion: v1
kind: Service
metadata:
  name: ringcached-peers
  labels:
    app.kubernetes.io/name: ringcached
    app.kubernetes.io/instance: ringcached
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ringcached
    app.kubernetes.io/instance: ringcached
  ports:
    - name: peers
      port: 7946
      protocol: UDP
    - name: admin
      port: 12211

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringcached
  labels:
    app.kubernetes.io/name: ringcached
    app.kubernetes.io/instance: ringcached
spec:
  replicas: 3
  serviceName: ringcached-peers
  # All pods start at once. An update still replaces one after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: ringcached
      app.kubernetes.io/instance: ringcached
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringcached
        app.kubernetes.io/instance: ringcached
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      # `--drain-timeout`, 20 s, and a second for each 5 MiB of memory.
      terminationGracePeriodSeconds: 284
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: ringcached
            app.kubernetes.io/name: ringcached
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: ringcached
            app.kubernetes.io/name: ringcached
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: ringcached
          image: ringcached:0.1.0
          args:
            - --grace=1m
          env:
            - name: RINGCACHED_ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # A pod that returns by this name gets its keys back.
            - name: RINGCACHED_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes 1.35 and later copy this label from the machine. Without it there are no zones.
            - name: RINGCACHED_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: RINGCACHED_MEMORY
              value: "1024"
            - name: RINGCACHED_PORT
              value: "11211"
            - name: RINGCACHED_LISTEN
              value: 0.0.0.0
            - name: RINGCACHED_PEER_LISTEN
              value: 0.0.0.0:7946
            - name: RINGCACHED_ADMIN_LISTEN
              value: 0.0.0.0:12211
            # Pods of other releases get this one's old addresses, and may have the same secret.
            - name: RINGCACHED_CLUSTER
              value: "ringcached.default"
            - name: RINGCACHED_JOIN
              value: dns://ringcached-peers:7946
            - name: RINGCACHED_SECRET_FILE
              value: /etc/ringcached/secret
          ports:
            - name: memcache
              containerPort: 11211
            - name: admin
              containerPort: 12211
          resources:
            requests:
              cpu: 500m
              memory: 1408Mi
            limits:
              memory: 1408Mi
          # A node that waits for others is alive, but not ready.
          startupProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 1
            # A warm file is read before the port answers, at 20 MiB/s on a slow disk.
            failureThreshold: 111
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
            # A node that hangs hands nothing over.
            terminationGracePeriodSeconds: 10
          lifecycle:
            preStop:
              # Until then, no new client is sent here any more.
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
      volumes:
        - name: secret
          secret:
            secretName: ringcached
