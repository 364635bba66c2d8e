# Functions that read deploy/docker/Dockerfile.

dockerfile=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../docker/Dockerfile")

# The instructions of the stage with the number $1, one a line. The first stage has the number 1, and what precedes it 0.
stage() {
    sed -e '/^#/d' -e ':a' -e '/\\$/{N;s/\\\n//;ba' -e '}' "$dockerfile" |
        awk -v wanted="$1" '/^FROM / { number++ } NF && number == wanted'
}
