/** Type tests that need optional packages, which a user may not have installed. */
import { Telepathine } from 'telepathine'
import { createAdapter, type SocketIOAdapterOptions } from 'telepathine/socket.io'
import { Dispatcher } from 'telepathine/work'
import * as v from 'valibot'
import { z } from 'zod'
import { typeOf } from './expect.js'
import { takesUndefined } from './options.js'
import type { Shop } from './shop.js'

const peer = new Telepathine<Shop>(0)
const work = new Dispatcher(peer)
const plain = new Dispatcher(new Telepathine(0))

createAdapter(peer)
takesUndefined<SocketIOAdapterOptions>()
plain.serve('a', (input) => typeOf(input).is<{ id: number }>(), { input: z.object({ id: z.number() }) })
plain.serve('b', (input) => typeOf(input).is<number>(), { input: v.pipe(v.string(), v.transform(Number)) })
work.serve('invoice', () => '', { durable: true, input: z.object({ customer: z.number() }) })
work.serve('price', () => 1, { input: v.string() })
// @ts-expect-error: the schema has a number
work.serve('invoice', () => '', { durable: true, input: z.object({ customer: z.string() }) })
// @ts-expect-error: the schema has a string
work.serve('price', () => 1, { input: v.number() })
