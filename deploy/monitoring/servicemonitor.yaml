# Lets the Prometheus Operator scrape a cluster in Kubernetes. Apply it in the cluster's namespace.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: kv
  labels: { app: raftkv } # add the labels that the serviceMonitorSelector of your Prometheus asks for
spec:
  selector:
    matchLabels: { app: raftkv }
  endpoints:
    - port: monitoring
      relabelings:
        # The job would be called kv, like the service. The alerts need a name that begins with raftkv, and that differs
        # between clusters.
        - { sourceLabels: [__meta_kubernetes_namespace], targetLabel: job, replacement: raftkv-$1 }
        # A pod's address changes whenever the pod is replaced.
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
