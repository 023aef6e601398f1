# Only the binary and, if it is not static, its libraries: no shell.
FROM scratch
COPY root/ /
USER 65534:65534
EXPOSE 8080
ENTRYPOINT ["/function"]
