// Makes the gRPC calls that test_programs.py lists on stdin, with Node's HTTP/2.
// The HPACK table size changes at each call.
const http2 = require('http2')

const SIZES = [0, 4096, 100, 65536]

/** Returns the messages of a reply, in base64. */
function unpacked(data) {
  const messages = []
  for (let at = 0; at < data.length; ) {
    const end = at + 5 + data.readUInt32BE(at + 1)
    messages.push(data.subarray(at + 5, end).toString('base64'))
    at = end
  }
  return messages
}

/** Makes one call; resolves to its status and responses. */
function made(session, { path, requests, take }) {
  return new Promise((resolve, reject) => {
    const head = { ':method': 'POST', ':path': path, 'content-type': 'application/grpc', te: 'trailers' }
    const call = session.request(head)
    let data = Buffer.alloc(0)
    let said = {}
    const hear = (headers) => (said = { ...said, ...headers })
    call.on('response', hear)
    call.on('trailers', hear)
    call.on('error', reject)
    call.on('data', (more) => {
      data = Buffer.concat([data, more])
      if (take && unpacked(data).length >= take) call.close(http2.constants.NGHTTP2_CANCEL)
    })
    call.on('close', () => {
      const trailers = Object.entries(said).filter(([name]) => !name.startsWith(':'))
      resolve({
        replies: unpacked(data).slice(0, take || undefined),
        status: Number(said['grpc-status'] ?? 0),
        text: decodeURIComponent(said['grpc-message'] ?? ''),
        trailers: Object.fromEntries(
          trailers.map(([name, value]) => [
            name,
            name.endsWith('-bin') ? value : Buffer.from(value).toString('base64'),
          ]),
        ),
      })
    })
    for (const request of requests) {
      const message = Buffer.from(request, 'base64')
      const prefix = Buffer.alloc(5)
      prefix.writeUInt32BE(message.length, 1)
      call.write(Buffer.concat([prefix, message]))
    }
    call.end()
  })
}

async function main() {
  const calls = JSON.parse(require('fs').readFileSync(0, 'utf8'))
  const session = http2.connect(`http://${process.argv[2]}`, { settings: { headerTableSize: 0 } })
  const all = []
  for (const [number, call] of calls.entries()) {
    all.push(await made(session, call))
    session.settings({ headerTableSize: SIZES[(number + 1) % SIZES.length] })
    session.settings({ headerTableSize: SIZES[number % SIZES.length] })
  }
  session.close()
  console.log(JSON.stringify(all))
}

main()
