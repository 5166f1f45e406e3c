// Makes the gRPC calls that test_programs.py lists on stdin, with @grpc/grpc-js.
const grpc = require('@grpc/grpc-js')

const same = (bytes) => bytes

/** Makes one call; resolves to its status and responses. */
function made(client, { path, requests, streams, take }) {
  return new Promise((resolve) => {
    const replies = []
    const call = streams
      ? client.makeBidiStreamRequest(path, same, same)
      : client.makeUnaryRequest(path, same, same, Buffer.from(requests[0], 'base64'), (_error, reply) => {
          if (reply) replies.push(reply.toString('base64'))
        })
    call.on('error', () => {}) // the status says it
    call.on('status', ({ code, details, metadata }) => {
      const trailers = Object.entries(metadata.getMap())
      setImmediate(resolve, {
        replies,
        status: take && replies.length === take ? 0 : code,
        text: details,
        trailers: Object.fromEntries(trailers.map(([name, value]) => [name, Buffer.from(value).toString('base64')])),
      })
    })
    if (!streams) return
    call.on('data', (reply) => {
      if (replies.push(reply.toString('base64')) === take) call.cancel()
    })
    for (const request of requests) call.write(Buffer.from(request, 'base64'))
    call.end()
  })
}

async function main() {
  const calls = JSON.parse(require('fs').readFileSync(0, 'utf8'))
  const client = new grpc.Client(process.argv[2], grpc.credentials.createInsecure())
  const all = []
  for (const call of calls) all.push(await made(client, call))
  client.close()
  console.log(JSON.stringify(all))
}

main()
