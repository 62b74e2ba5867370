# Pushes a release's image to GitHub's container registry when the owner publishes the draft.
name: Publish the image

on:
  release:
    types: [published]

permissions:
  contents: read
  attestations: read
  packages: write

jobs:
  push:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      TAG: ${{ github.event.release.tag_name }}
    steps:
      - name: Download and verify the image
        run: |
          gh release download "$TAG" --pattern "roost-${TAG#v}-image.oci.tar" --output image.tar
          gh attestation verify image.tar --repo "$GH_REPO"
      - name: Push the image
        # An image's name must be lowercase.
        run: |
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          skopeo copy --all oci-archive:image.tar "docker://ghcr.io/${GH_REPO,,}:${TAG#v}"
