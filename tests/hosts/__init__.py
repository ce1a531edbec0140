"""The clusters of `raftkv setup` on hosts with a real systemd, Docker and ssh.

The tests follow the manual under systemd, Compose and Kubernetes, while a client keeps writing.

    all three             They create a cluster with `raftkv setup`, upgrade it from 2.0.0, roll out a wrong setting,
                          replace a member and the CAs, and recover from a surviving member and from a backup
    systemd and Compose   They renew and revoke certificates, and start the unit and the compose file in `deploy/`. They
                          use `raftkv apply` to install, upgrade, change settings and replace a machine
    systemd               They use `raftkv apply` to upgrade from 2.0.0, move from Python 3.12, change certificates, and
                          repair machines whose Python was replaced. They kill it midway, and run it through a bastion,
                          with a sudo password and with `ufw limit`
    a single container    They run the manual's examples, also as another user, with a tmpfs, and with a volume of the
                          last release
    Kubernetes            They upgrade a cluster of 2.0.0, roll out a change while a pod is down, and renew the Secret
                          of an application's pod
    Helm                  They install the chart, renew its certificates, upgrade it, add a member, and recover after
                          the loss of all volumes
"""
