# Three nodes. They need the secret `muster`, and a namespace that allows privileged pods: see docs/operations/install.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster
data:
  muster-0.toml: |
    node_id = 1
    data_dir = "/var/lib/muster/data"
    secrets = { key_file = "/var/lib/muster/secrets.key" }
    engine = { kind = "sandbox" }
    capacity = { memory_mb = 3072, cpu_millis = 2000 }
    http = { listen = "0.0.0.0:8081", advertise = "muster-0.muster-peers:8081" }
    peer = { listen = "0.0.0.0:9081", advertise = "muster-0.muster-peers:9081", secret_file = "/etc/muster-secret/peer.secret" }
    [bootstrap]
    root_key_file = "/var/lib/muster/root.key"
    members = [
      { id = 1, http = "muster-0.muster-peers:8081", peer = "muster-0.muster-peers:9081" },
      { id = 2, http = "muster-1.muster-peers:8081", peer = "muster-1.muster-peers:9081" },
      { id = 3, http = "muster-2.muster-peers:8081", peer = "muster-2.muster-peers:9081" },
    ]
  muster-1.toml: |
    node_id = 2
    data_dir = "/var/lib/muster/data"
    secrets = { key_file = "/var/lib/muster/secrets.key" }
    engine = { kind = "sandbox" }
    capacity = { memory_mb = 3072, cpu_millis = 2000 }
    http = { listen = "0.0.0.0:8081", advertise = "muster-1.muster-peers:8081" }
    peer = { listen = "0.0.0.0:9081", advertise = "muster-1.muster-peers:9081", secret_file = "/etc/muster-secret/peer.secret" }
  muster-2.toml: |
    node_id = 3
    data_dir = "/var/lib/muster/data"
    secrets = { key_file = "/var/lib/muster/secrets.key" }
    engine = { kind = "sandbox" }
    capacity = { memory_mb = 3072, cpu_millis = 2000 }
    http = { listen = "0.0.0.0:8081", advertise = "muster-2.muster-peers:8081" }
    peer = { listen = "0.0.0.0:9081", advertise = "muster-2.muster-peers:9081", secret_file = "/etc/muster-secret/peer.secret" }
---
apiVersion: v1
kind: Service
metadata:
  name: muster-peers
spec:
  clusterIP: None
  # A node is ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: muster }
  ports:
    - { name: peer, port: 9081 }
---
apiVersion: v1
kind: Service
metadata:
  name: muster
spec:
  selector: { app.kubernetes.io/name: muster }
  ports:
    - { name: http, port: 8081 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: muster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: muster }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
spec:
  serviceName: muster-peers
  replicas: 3
  # The first node cannot become ready alone.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: muster }
  template:
    metadata:
      labels: { app.kubernetes.io/name: muster }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: muster }
      containers:
        - name: node
          image: muster/node:1.2.0
          args: ["--config", "/etc/muster/$(POD).toml"]
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - { name: MUSTER_URL, value: "http://127.0.0.1:8081" }
          # The node builds sandboxes, which needs the rights of a container engine.
          securityContext: { privileged: true }
          ports:
            - { name: http, containerPort: 8081 }
            - { name: peer, containerPort: 9081 }
          # `capacity` in the configuration, and a gibibyte for the node.
          resources:
            requests: { cpu: "2", memory: 4Gi }
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 300
          # Not /readyz: a restart does not bring a majority back.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          volumeMounts:
            - { name: config, mountPath: /etc/muster, readOnly: true }
            - { name: secret, mountPath: /etc/muster-secret, readOnly: true }
            - { name: state, mountPath: /var/lib/muster }
      volumes:
        - name: config
          configMap: { name: muster }
        - name: secret
          secret: { secretName: muster, defaultMode: 256 }
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
