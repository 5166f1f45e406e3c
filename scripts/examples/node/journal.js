// A client of the journal for Node. Copy it; take protos/journal.proto along.
//
// Any node may die at any moment: no offer is lost or made twice, and a tail has no gap. What that takes is said
// where it is done; docs/tutorials/any-language.md says what a program keeps. It never gives up: what the journal does not
// answer is asked again until it does.
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import grpc from '@grpc/grpc-js'
import loader from '@grpc/proto-loader'
import { identityIn } from './identity.js'

const PROTO = fileURLToPath(new URL('../../../protos/journal.proto', import.meta.url))
const definitions = loader.loadSync(PROTO, { longs: Number, enums: String, defaults: true, oneofs: true })
const { Journal: Stub } = grpc.loadPackageDefinition(definitions).synod.journal.v1
const { status } = grpc

const CHANNEL = {
  'grpc.initial_reconnect_backoff_ms': 100, // a node that comes back is found again soon
  'grpc.max_reconnect_backoff_ms': 500,
  'grpc.keepalive_time_ms': 2000, // a host that vanished without a word is noticed
  'grpc.keepalive_timeout_ms': 2000,
}
const TRY_MS = 5000
const SILENCE_MS = 4000 // a tail says something each second
const BATCH_OFFERS = 1000
const BATCH_BYTES = 1024 * 1024 // a message may have twice as many
/** A node that answers so means it: asking again, or another node, changes nothing. */
const FINAL = new Set([
  status.INVALID_ARGUMENT,
  status.FAILED_PRECONDITION,
  status.OUT_OF_RANGE,
  status.NOT_FOUND,
  status.UNIMPLEMENTED,
])

/** A condition of the offer did not hold: nothing of it was done. `receipt` says which one, and who won. */
export class Rejected extends Error {
  constructor(receipt) {
    super(receipt.message)
    this.receipt = receipt
  }
}

/** The offer may have been accepted or not, and the journal cannot tell any more. */
export class OutcomeUnknown extends Error {}

/** Returns the journal's own words of why a call failed; none where it was not a node that failed it. */
function saidBy(error) {
  const [said] = error.metadata?.get('synod-error-bin') ?? []
  return said ? definitions['synod.journal.v1.Error'].deserialize(said) : {}
}

export class Journal {
  /**
   * `endpoints`: 'host:port,host:port', some of the cluster's nodes. `kept`: what `journal.kept` was when the
   * program last saved its state, if it has one: then no other cluster is taken for the one it knows.
   * `identity`: the folder of the program's identity, if it has one.
   */
  constructor(endpoints, kept = {}, identity = process.env.SYNOD_IDENTITY) {
    this.identity = identityIn(identity)
    this.endpoints = endpoints.split(',')
    this.leader = this.endpoints[0]
    this.stubs = new Map()
    this.kept = { cluster: '', history: '', revision: 0, ...kept }
    // With a sequence it is an offer's id, by which the journal knows it again.
    this.client = Buffer.concat([Buffer.from(this.identity.owner), randomBytes(13)])
    this.sequence = 1
    this.waiting = []
    this.sending = false
    this.resent = 0
  }

  close() {
    for (const stub of this.stubs.values()) stub.close()
  }

  /** Reads keys, all at one revision, which is as new as any offer answered before. */
  async get(...keys) {
    const reply = await this.#ask('get', { keys: keys.map((key) => Buffer.from(key)) })
    this.#saw(reply, reply.revision)
    return reply
  }

  /** Sets a key; returns the revision. */
  async put(key, value) {
    return this.offer({ mutations: [{ put: { key: Buffer.from(key), value: Buffer.from(value) } }] })
  }

  /**
   * Makes an offer, as protos/journal.proto has it; returns the revision at which it was accepted, exactly once.
   * Throws `Rejected`. Offers that are made while others are under way travel together.
   */
  offer(offer) {
    return new Promise((resolve, reject) => {
      const { length } = definitions['synod.journal.v1.Offer'].serialize(offer) // throws where it is none
      if (length > BATCH_BYTES) throw new RangeError(`an offer of ${length} bytes is more than ${BATCH_BYTES}`)
      this.waiting.push({ offer: { ...offer, sequence: this.sequence++ }, length, resolve, reject })
      if (!this.sending) this.#send()
    })
  }

  /** Yields what was committed after a revision, without gap or repetition: {first, last, commits}. */
  async *tail({ after = 0, prefixes = [] } = {}) {
    const wanted = prefixes.map((prefix) => Buffer.from(prefix))
    for (let endpoint = this.leader; ; endpoint = this.#another(endpoint)) {
      const request = { after, prefixes: wanted, progressMs: 1000 }
      const call = this.#stub(endpoint).tail(request, this.#metadata())
      const silence = setTimeout(() => call.cancel(), SILENCE_MS)
      try {
        for await (const message of call) {
          if (message.first !== after + 1) break // a gap: another node is asked for what is between
          after = message.last
          this.#saw(message, message.last)
          yield message
          silence.refresh()
        }
      } catch (error) {
        const isBehind = saidBy(error).code === 'ERROR_CODE_REVISION_IN_FUTURE' // and will not be for long
        if (FINAL.has(error.code) && !isBehind) throw error
      } finally {
        clearTimeout(silence)
        call.cancel()
      }
      await sleep(100 * Math.random())
    }
  }

  // -- offers on their way ---------------------------------------------------------------------------

  /** Sends one batch after the other; what is offered meanwhile makes the next one. */
  async #send() {
    this.sending = true
    while (this.waiting.length) {
      const batch = this.#next()
      try {
        if (!this.kept.cluster) await this.#meet()
        await this.#settle(batch)
      } catch (error) {
        for (const one of batch) one.reject(error)
      }
    }
    this.sending = false
  }

  /** Takes the offers that travel together: one at least. */
  #next() {
    let [count, bytes] = [1, this.waiting[0].length]
    while (count < Math.min(this.waiting.length, BATCH_OFFERS)) {
      bytes += this.waiting[count].length
      if (bytes > BATCH_BYTES) break
      count++
    }
    return this.waiting.splice(0, count)
  }

  /** Learns whom to follow, and a revision to begin with. */
  async #meet() {
    const node = await this.#ask('status', {})
    this.kept.cluster = node.cluster
    this.#saw(node, node.revision)
  }

  async #settle(batch) {
    const request = {
      client: this.client,
      // All before are answered, and may be forgotten: there is one batch at a time.
      acked: batch[0].offer.sequence,
      // Known before the batch is sent for the first time, and the same when it is sent again.
      base: this.kept.revision,
      offers: batch.map((one) => one.offer),
    }
    const fate = { isOpen: false }
    let reply
    try {
      reply = await this.#ask('submitOnce', { batch: request }, fate)
    } catch (error) {
      const invalid = /^offers\[(\d+)\]/.exec(saidBy(error).where)
      if (!invalid) throw fate.isOpen ? new OutcomeUnknown(error.message) : error
      batch.splice(Number(invalid[1]), 1)[0].reject(error)
      this.waiting.unshift(...batch.splice(0)) // nothing was taken in: the others go on without it
      return
    }
    const forgotten = []
    reply.verdicts.verdicts.forEach((verdict, index) => {
      const { resolve, reject } = batch[index]
      if (verdict.kind === 'accepted') {
        this.#saw(reply, verdict.accepted)
        resolve(verdict.accepted)
      } else if (verdict.kind === 'rejected') reject(new Rejected(verdict.rejected))
      else if (fate.isOpen) reject(new OutcomeUnknown('the journal has forgotten this client'))
      else forgotten.push(batch[index])
    })
    if (forgotten.length) {
      // It was idle for too long. What was sent only once was not applied: it is offered again under a newer base.
      const newer = { consistency: 'CONSISTENCY_AT_LEAST', atLeast: request.base + 1 }
      const { revision } = await this.#ask('get', newer)
      this.kept.revision = Math.max(this.kept.revision, revision)
      this.waiting.unshift(...forgotten)
    }
  }

  // -- calls ---------------------------------------------------------------------------------------------

  /**
   * Calls the leader, whoever that is by then, until there is an answer. `fate.isOpen`: a try had none, and may have
   * been taken in. Throws what is final.
   */
  async #ask(method, request, fate = {}) {
    let hints = 0
    for (let pause = 10; ; pause = Math.min(2 * pause, 250)) {
      try {
        return await this.#call(this.leader, method, request)
      } catch (error) {
        const { code, endpoint, retryAfterMs } = saidBy(error)
        if (code === 'ERROR_CODE_NOT_LEADER') {
          this.leader = endpoint || this.#another(this.leader)
          if (endpoint && !hints++) continue // the first hint at once; two nodes can point at each other
        } else if (error.code === status.RESOURCE_EXHAUSTED && code) {
          await sleep(retryAfterMs) // a queue or a disk is full, and nothing was taken in
        } else if (FINAL.has(error.code)) {
          throw error
        } else {
          // No word of the journal's, whatever the code: Node says RESOURCE_EXHAUSTED of some connections that broke.
          fate.isOpen = true
          this.resent++
          this.leader = this.#another(this.leader)
        }
      }
      await sleep(pause * (0.5 + Math.random()))
    }
  }

  #call(endpoint, method, request) {
    return new Promise((resolve, reject) => {
      const options = { deadline: Date.now() + TRY_MS }
      this.#stub(endpoint)[method](request, this.#metadata(), options, (error, reply) => {
        if (error) reject(error)
        else resolve(reply)
      })
    })
  }

  #stub(endpoint) {
    if (!this.stubs.has(endpoint)) {
      const { credentials, options } = this.identity
      this.stubs.set(endpoint, new Stub(endpoint, credentials, { ...CHANNEL, ...options }))
    }
    return this.stubs.get(endpoint)
  }

  #another(endpoint) {
    return this.endpoints[(this.endpoints.indexOf(endpoint) + 1) % this.endpoints.length]
  }

  /** Says whom this client follows: a node of another cluster, or of one made anew, refuses. */
  #metadata() {
    const metadata = new grpc.Metadata()
    if (this.kept.cluster) metadata.set('synod-cluster', this.kept.cluster)
    if (this.kept.history) metadata.set('synod-history', this.kept.history)
    return metadata
  }

  #saw({ history }, revision) {
    this.kept.revision = Math.max(this.kept.revision, revision)
    this.kept.history = history || this.kept.history
  }
}
