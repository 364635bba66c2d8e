# Functions that read deploy/docker/Dockerfile.

dockerfile=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../docker/Dockerfile")

# Prints the instructions of stage $1, one per line. The first stage is 1, and the lines before it are stage 0.
stage() {
    sed -e '/^#/d' -e ':a' -e '/\\$/{N;s/\\\n//;ba' -e '}' "$dockerfile" |
        awk -v wanted="$1" '/^FROM / { number++ } NF && number == wanted'
}
