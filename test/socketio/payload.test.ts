import { Server } from 'socket.io'
import t from 'tap'
import { partHeaderBytes } from '../../lib/socketio/frame.js'
import { decodeMessage, encodeMessage } from '../../lib/socketio/message.js'
import { fromPayload, type Payload, toPayload } from '../../lib/socketio/payload.js'

/** Encodes and decodes the arguments, and returns them as another server would receive them. */
function sent(data: unknown[], isJSON = true): readonly unknown[] {
  const [payload] = decodeMessage(encodeMessage([toPayload(data, {}, isJSON)]).subarray(partHeaderBytes))!
  return fromPayload(payload as Payload)
}

const { encoder } = new Server()
const encoded = (data: readonly unknown[]): unknown[] => encoder.encode({ type: 2, nsp: '/', data })

class Prices extends Map<string, number> {
  toJSON(): object {
    return Object.fromEntries(this)
  }
}

class Day extends Date {
  override toJSON(): string {
    return this.toISOString().slice(0, 10)
  }
}

class SoldOut extends Error {
  readonly status = 409
}

const values: Record<string, unknown> = {
  'an Error with fields': Object.assign(new Error('sold out', { cause: () => 1 }), { code: 'E_STOCK' }),
  'a subclass of Error': new SoldOut('hidden'),
  'an Error with toJSON': Object.assign(new Error('x'), { toJSON: () => ({ own: true }) }),
  'a Map with toJSON': new Prices([['tea', 3]]),
  'built-ins': [new Map([[1, 2]]), new Set([1]), /x/, new Error('x'), new URL('http://localhost/a'), Promise.resolve()],
  'built-ins with fields': [Object.assign(new Set(), { a: 1 }), Object.assign(/x/, { b: 2 })],
  'an array with toJSON': Object.assign([1, 2], { toJSON: () => 'list' }),
  'toJSON with its key': { first: { toJSON: (key: string) => key }, list: [{ toJSON: (key: string) => key }] },
  'toJSON that returns a Date or itself': [
    { toJSON: () => new Date(5) },
    {
      a: 1,
      toJSON() {
        return this
      },
    },
  ],
  dates: [new Date(5), new Date(NaN), new Date(-1e15), new Day(0)],
  'boxed primitives': [Object(1), Object('a'), Object(false)],
  'functions and symbols': [() => 1, Symbol('a'), { f: () => 1, s: Symbol('b'), u: undefined }],
  numbers: [NaN, -Infinity, -0, 2 ** 53, 0.1],
  'half of an emoji': ['🫖'.slice(0, 1), { ['🫖'.slice(1)]: 1 }],
  'special keys': JSON.parse('[{"__proto__":{"a":1}},{"constructor":1,"toJSON":2},{"hasOwnProperty":3,"toJSON":4}]'),
  'deep nesting': JSON.parse(`${'[{"a":'.repeat(200)}1${'}]'.repeat(200)}`),
  'nesting near the limit': JSON.parse(`${'['.repeat(90)}1${']'.repeat(90)}`),
  'a field toJSON in a plain object': { toJSON: 'text' },
  'an object without a prototype': Object.assign(Object.create(null), { a: 1 }),
  'binary data': { bytes: Buffer.from('a'), error: Object.assign(new Error('x'), { body: Buffer.from('b') }) },
  'binary data beside half of an emoji': [Buffer.from('a'), '\ud83e', { '\0binary': 0 }],
}

t.test('clients on another server receive the same packet as local clients', async (t) => {
  for (const [name, value] of Object.entries(values)) {
    t.strictSame(encoded(sent(['news', value])), encoded(['news', value]), name)
  }
})

t.test("toPayload() doesn't copy arguments that need no conversion", async (t) => {
  const data = ['news', { list: [1, null], at: new Date(5), bytes: Buffer.from('a') }]
  t.equal(toPayload(data, {}, true).data, data)
})

t.test("rejects arguments that can't be encoded for clients before sending them", async (t) => {
  const circular: Record<string, unknown> = {}
  circular['left'] = circular['right'] = circular
  t.throws(() => sent(['news', circular]), /circular/)
  t.throws(() => sent(['news', { id: 1n }]), TypeError)
})

t.test("with a custom Socket.IO parser, types that JSON can't represent are preserved", async (t) => {
  const rich = [1n, new Map([[1, 2]]), new Set([1]), new Date(5), undefined]
  t.strictSame(sent(rich, false), rich)
  t.strictSame(sent([new Prices([['tea', 3]]), new SoldOut()], false), [{ tea: 3 }, { status: 409 }])
})
