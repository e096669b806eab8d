# One image for one node. Built from the repository's root:
#   docker build -f docker/Dockerfile -t flagstone .
# Data lives in the volume /data; nothing else in the container is written.

# With the packages of development: compose.cluster.yaml runs its load in this stage.
FROM node:26.15.1-bookworm-slim AS tools
WORKDIR /build
COPY package.json package-lock.json ./
RUN npm ci --no-audit --no-fund
COPY tsconfig.json ./
COPY scripts ./scripts

FROM tools AS build
COPY src ./src
RUN npm run build && npm prune --omit=dev --no-audit --no-fund

FROM node:26.15.1-bookworm-slim
ENV NODE_ENV=production
RUN groupadd --system --gid 10001 flagstone \
    && useradd --system --uid 10001 --gid flagstone --home-dir /nonexistent --no-create-home flagstone \
    && install -d -o flagstone -g flagstone -m 0700 /data
WORKDIR /app
COPY --from=build /build/package.json ./
COPY --from=build /build/node_modules ./node_modules
COPY --from=build /build/dist ./dist
COPY LICENSE ./
USER flagstone
VOLUME /data
EXPOSE 1883
# The broker handles SIGTERM itself and starts no children, so it can be process 1.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s --retries=3 \
    CMD ["node", "dist/cli/main.cjs", "health"]
ENTRYPOINT ["node", "dist/cli/main.cjs"]
# Inside the container every address is its own: the published port decides who reaches it, and
# compose.yaml publishes it to this machine only. Serve a network with authentication instead.
CMD ["start", "--data", "/data", "--host", "0.0.0.0", "--port", "1883", "--set", "authentication.chain=[anonymous]"]
