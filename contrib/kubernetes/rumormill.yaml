# Three seeds and three peers. First the network's key and the token of the store:
#
#   (umask 077; peer --generate-key > key; openssl rand -hex 32 > token)
#   kubectl create secret generic rumormill --from-file=key --from-file=token
#
# Then the image. Load it on each node of the cluster, or push it to a registry and add that to its name:
#
#   docker build -f contrib/docker/Dockerfile -t rumormill:0.3.0 .
#
# Pods get new addresses. Seeds are found by name, and a peer is known by the identity in its volume.
# In an IPv6 pod, --advertise makes 0.0.0.0 stand for the addresses of both families.
# The pods of each kind run on different nodes if the cluster has enough of them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rumormill
data:
  config.txt: |
    seed-0.seed:5000
    seed-1.seed:5000
    seed-2.seed:5000
---
apiVersion: v1
kind: Service
metadata:
  name: seed
spec:
  clusterIP: None
  # Seeds must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app: rumormill-seed }
  ports:
    - { name: links, port: 5000 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seed
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: rumormill-seed }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seed
spec:
  serviceName: seed
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: rumormill-seed }
  template:
    metadata:
      labels: { app: rumormill-seed }
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: rumormill-seed }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: seed
          image: rumormill:0.3.0
          imagePullPolicy: IfNotPresent
          args: [seed, 0.0.0.0, "5000", /config/config.txt, --advertise, $(IP)]
          env:
            - { name: IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: RUMORMILL_KEY_FILE, value: /secret/key }
            - { name: RUMORMILL_HTTP, value: "0.0.0.0:8000" }
            - { name: RUMORMILL_HTTP_TOKEN_FILE, value: /secret/token }
          ports:
            - { name: links, containerPort: 5000 }
            - { name: http, containerPort: 8000 }
          # /health answers from the start, also while the node waits for its name or loads its data. This
          # gives a slow machine five minutes to start the process.
          startupProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            # The request needs the token, which the pod has and the kubelet lacks.
            exec: { command: [peer, --attach, "127.0.0.1:8000", ready] }
            periodSeconds: 5
            timeoutSeconds: 10
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 50m, memory: 32Mi }, limits: { memory: 512Mi } }
          volumeMounts:
            - { name: config, mountPath: /config }
            - { name: secret, mountPath: /secret, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - { name: config, configMap: { name: rumormill } }
        # Only the group of the pod may read it, because the programs refuse keys that others can read.
        - { name: secret, secret: { secretName: rumormill, defaultMode: 0400 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Service
metadata:
  name: store
spec:
  # A claim is renewed and released at the peer that has granted it, and a query is answered at the peer
  # that has passed it on. So a client has to stay with one peer. A day is the longest time allowed.
  sessionAffinity: ClientIP
  sessionAffinityConfig: { clientIP: { timeoutSeconds: 86400 } }
  selector: { app: rumormill-peer }
  ports:
    - { name: http, port: 8000 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: peer
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: rumormill-peer }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: peer
spec:
  serviceName: store
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: rumormill-peer }
  template:
    metadata:
      labels: { app: rumormill-peer }
    spec:
      # 5 s of pause, 25 s of --drain-timeout, 5 s to leave, and 10 s to spare.
      terminationGracePeriodSeconds: 45
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: rumormill-peer }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: peer
          image: rumormill:0.3.0
          imagePullPolicy: IfNotPresent
          args: [peer, 0.0.0.0, "6000", /config/config.txt, --advertise, $(IP), --gossip-count, "0"]
          env:
            - { name: IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: RUMORMILL_KEY_FILE, value: /secret/key }
            - { name: RUMORMILL_HTTP, value: "0.0.0.0:8000" }
            - { name: RUMORMILL_HTTP_TOKEN_FILE, value: /secret/token }
          ports:
            - { name: links, containerPort: 6000 }
            - { name: http, containerPort: 8000 }
          # /health answers from the start, also while the node waits for its name or loads its data. This
          # gives a slow machine five minutes to start the process.
          startupProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            exec: { command: [peer, --attach, "127.0.0.1:8000", ready] }
            periodSeconds: 5
            timeoutSeconds: 10
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          lifecycle:
            # The Service still sends new connections for a moment after a pod has begun to stop.
            preStop: { exec: { command: [sleep, "5"] } }
          # Room for a full store of small values while it is fetched (docs/operating.md). Raise the request
          # to the size of your store.
          resources: { requests: { cpu: 50m, memory: 32Mi }, limits: { memory: 4Gi } }
          volumeMounts:
            - { name: config, mountPath: /config }
            - { name: secret, mountPath: /secret, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - { name: config, configMap: { name: rumormill } }
        # Only the group of the pod may read it, because the programs refuse keys that others can read.
        - { name: secret, secret: { secretName: rumormill, defaultMode: 0400 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      # Three times the default of --max-store-bytes, and 70 MiB more (docs/operating.md).
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 4Gi } } }
