# "Helm" in the manual explains how to install and operate this chart.

# Your registry's name of raftkv's image. It is required.
image: ""
# The Secrets for that registry: [{ name: registry }]. Those in global.imagePullSecrets are added.
imagePullSecrets: []

# These apply to all pods: the members, and the Jobs for backups, applications and recovery.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {} # any but `app`, which the selectors use
podAnnotations: {}

# The number of founding members: 3 or 5. It cannot be changed after the installation.
founders: 3
# Up to two further members, which you add to a running cluster.
addedMembers: 0

# The resources of each member, in Kubernetes' units (4Gi, not 4GiB). The store's limits follow its memory and its
# volume. Give it at least 256Mi of memory and 1Gi of storage; see "Sizing" in the manual.
cpu: 500m
memory: 4Gi
storage: 10Gi
# Further resources of each member: { limits: { cpu: 2 } }. They override `cpu` and `memory`.
# The recovery Job has the same, but twice the memory limit.
resources: {}
# The storage class of all volumes; if empty, the default class. Neither it nor `storage` can be changed here later.
storageClassName: ""

# The DNS domain of Kubernetes. It cannot be changed after the installation.
clusterDomain: cluster.local
# How long a new pod waits before it can be ready, which also makes drains pause. If null, it is 35 before
# Kubernetes 1.34, which ignores the StatefulSet's own pause, and otherwise 0.
readinessDelaySeconds: null

# Further settings of the nodes, as strings: { LEASES: "off" }
settings: {}

tls:
  # If you name an issuer, the chart asks cert-manager for the Secrets below. Otherwise you create them.
  issuer: { name: "", kind: Issuer, group: cert-manager.io }
  # The lifetime to ask the issuer for.
  duration: 2160h
  # ECDSA or RSA, which Vault's default role demands. `size` is 256 or 2048 unless you add it.
  privateKey: { algorithm: ECDSA }
  # Further host names in the certificate that the nodes present to clients, such as a load balancer's.
  dnsNames: []
  # Each Secret has tls.crt, tls.key and ca.crt.
  secrets:
    server: kv-server-tls
    peer: kv-peer-tls
    root: kv-root-tls
    backup: kv-backup-tls

backup:
  # If you change the interval, change the alert RaftkvBackupOld too.
  schedule: "0 * * * *"
  # The volume keeps 24 backups, and needs room for one more.
  storage: 40Gi
  # By default, it requests 100m of CPU, and has 256Mi of memory. A larger store needs no more.
  resources: {}

networkPolicy:
  # Without the policy, every pod can reach the members' port.
  enabled: true
  # Who may reach the clients' port and the monitoring port, as in a NetworkPolicy's `from`; if empty, everyone.
  # The chart's own pods always reach the clients' port.
  # - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: shop } }
  clientsFrom: []
  monitoringFrom: []

monitoring:
  # Creates a PodMonitor, which needs the Prometheus Operator.
  podMonitorEnabled: false
  # The labels that the podMonitorSelector of your Prometheus asks for.
  podMonitorAdditionalLabels: {}

# Each gets a user and its quotas. With an issuer, it also gets the Secret raftkv-NAME in `namespace`.
# Quotas have raftkv's units (1GiB, not 1Gi). The names root and kv-0, kv-1 and so on are reserved.
# - { name: shop, quota: 1GiB, cacheQuota: 100MiB, namespace: default }
applications: []
# The Job that adds each application. By default, it requests 10m of CPU, and has 128Mi of memory.
appAdd:
  resources: {}
