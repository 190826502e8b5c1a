# Image for the tests with arm64 machines. /www/built-on names the processor that ran the RUN step.
FROM scratch
ARG TARGETARCH
COPY $TARGETARCH/busybox /bin/busybox
COPY files /
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && mkdir /tmp && uname -m > /www/built-on"]
# As the first process of a container, busybox ignores SIGTERM.
STOPSIGNAL SIGKILL
