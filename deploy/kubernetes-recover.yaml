# Runs `raftkv recover` on the volume of one stopped pod of kubernetes.yaml. "Loss of a majority" in the manual says how.
# If you have changed the StatefulSet's image, environment, memory or Secrets, make the same changes here.
apiVersion: batch/v1
kind: Job
metadata:
  name: kv-recover
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: { app: raftkv-recover } # for the network policy: it asks the members whether their cluster serves
    spec:
      hostname: THE_POD # from which the member's id follows
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: recover
          image: raftkv # your registry's name of the image
          command: [raftkv, recover]
          args: [THE_OPTIONS]
          env:
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: RAFTKV_JOIN, value: "kv-{0..2}.kv.$(NAMESPACE).svc.cluster.local:50051" }
          resources:
            requests: { cpu: 500m, memory: 2304Mi }
            limits: { memory: 10240Mi } # twice a member's, since a backup may be larger than its store
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            # - { name: backups, mountPath: /backups, readOnly: true }
      volumes:
        - { name: data, persistentVolumeClaim: { claimName: data-THE_POD } }
        # - { name: backups, persistentVolumeClaim: { claimName: kv-backup } }
