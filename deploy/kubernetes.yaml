# Three nodes, in any namespace. Once they run, rename RAFTKV_MEMBERS to RAFTKV_JOIN, so that pods which have lost their
# volumes never start a new, empty cluster.
# Apply a later change only while all pods are ready: a rollout does not wait for a pod that is already down.
# If you enable TLS, add `appProtocol: tls` to the services' ports named grpc, which Istio takes for plain text.
# If the members and clients of a running cluster share one port, follow "Give members a port of their own" in the
# manual before you apply this file.
apiVersion: v1
kind: Service
metadata:
  name: kv
  labels: { app: raftkv }
spec:
  # Gives each pod its name. The nodes must find each other before one of them is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: raftkv }
  ports:
    - { name: members, port: 50051 }
    - { name: grpc, port: 2379 }
    - { name: monitoring, port: 2381 }
---
apiVersion: v1
kind: Service
metadata:
  name: kv-client
  labels: { app: raftkv }
spec:
  # For clients: only nodes that serve.
  selector: { app: raftkv }
  ports:
    - { name: grpc, port: 50051, targetPort: grpc }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kv
spec:
  # Only members and the Job of kubernetes-recover.yaml reach the members' port.
  podSelector:
    matchLabels: { app: raftkv }
  ingress:
    - ports: [{ port: grpc }, { port: monitoring }]
    - from: [{ podSelector: { matchLabels: { app: raftkv } } }]
    - from: [{ podSelector: { matchLabels: { app: raftkv-recover } } }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1 # two of three nodes are a majority
  selector:
    matchLabels: { app: raftkv }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv
  replicas: 3
  podManagementPolicy: Parallel # a node alone never becomes ready
  minReadySeconds: 35 # DNS caches keep the former address of a replaced pod for up to 30 s
  selector:
    matchLabels: { app: raftkv }
  template:
    metadata:
      labels: { app: raftkv }
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # A spread constraint for zones would make the scheduler ignore the one for hosts on nodes without a zone label.
      # A required rule would strand a pod whose volume is in another member's zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: raftkv }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: raftkv }
      containers:
        - name: node
          image: raftkv # your registry's name of the image
          env:
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: RAFTKV_MEMBERS, value: "kv-{0..2}.kv.$(NAMESPACE).svc.cluster.local:50051" }
            - { name: RAFTKV_CLIENT_LISTEN, value: ":2379" }
            - { name: RAFTKV_MONITORING_LISTEN, value: ":2381" }
            - { name: RAFTKV_TRUSTED_NETWORKS, value: "*" } # pods may have any address
            - { name: RAFTKV_ADDRESSES, value: "127.0.0.1:2379" } # for the client
            - { name: RAFTKV_MAX_STATE_BYTES, value: 1 GiB }
          ports:
            - { name: members, containerPort: 50051 }
            - { name: grpc, containerPort: 2379 }
            - { name: monitoring, containerPort: 2381 }
          resources:
            # The limit is what a full node needs by docs/operating/sizing.md. The request leaves out the part for
            # responses that clients do not read.
            requests: { cpu: 500m, memory: 3968Mi }
            limits: { memory: 5120Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          startupProbe: # a long log may take minutes to replay
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 900
          livenessProbe: # must pass without a leader, or the survivors of an outage would be restarted
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: monitoring }
            periodSeconds: 5
            timeoutSeconds: 10
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
