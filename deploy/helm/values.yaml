# The page "Helm" in the manual explains how to install and operate this chart.

# Your registry's name of raftkv's image. It is required.
image: ""

# The number of founding members: 3 or 5. It cannot be changed after the installation.
founders: 3
# Up to two further members, which you add to a running cluster.
addedMembers: 0

# The resources of each member, in Kubernetes' units (4Gi, not 4GiB). The store's limits follow its memory and its
# volume. Give it at least 256Mi of memory and 1Gi of storage; see "Sizing and limits" in the manual.
cpu: 500m
memory: 4Gi
storage: 10Gi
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

# Each gets a user and its quotas. With an issuer, it also gets the Secret raftkv-NAME in `namespace`.
# Quotas have raftkv's units (1GiB, not 1Gi). The names root and kv-0, kv-1 and so on are reserved.
# - { name: shop, quota: 1GiB, cacheQuota: 100MiB, namespace: default }
applications: []
