import { defineEntity, Entities, type Entity } from 'telepathine/entities'
import type { Dispatcher } from 'telepathine/work'
import { some, typeOf } from './expect.js'
import type { Shop } from './shop.js'

const Room = defineEntity('room', {
  state: () => ({ messages: [] as string[] }),
  version: 2,
  migrate: (old) => ({ messages: old as string[] }),
  open(room) {
    typeOf(room.state).is<{ messages: string[] }>()
  },
  methods: {
    post(room, text: string) {
      room.emit(text)
      return room.state.messages.push(text)
    },
    last: async (room, count = 1) => room.state.messages.slice(-count),
    clear: (room) => room.delete(),
  },
})

const rooms = new Entities(some<Dispatcher>(), Room, { host: false })
const tea = rooms.get('tea', { timeout: 100 })
typeOf(tea.post('hello')).is<Promise<number>>()
typeOf(tea.last(2)).is<Promise<string[]>>()
typeOf(tea.clear()).is<Promise<void>>()
// @ts-expect-error: an argument of another type
void tea.post(1)
// @ts-expect-error: an argument is missing
void tea.post()
// @ts-expect-error: no such method
void tea.pots
for await (const event of rooms.listen('tea')) typeOf(event).is<unknown>()

const Feed = defineEntity('feed', {
  state: () => 0,
  methods: {
    send: (feed: Entity<number, string>, text: string) => feed.emit(text),
    count: (feed) => feed.state,
  },
})
const feeds = new Entities(some<Dispatcher<Shop>>(), Feed)
for await (const event of feeds.listen('a')) typeOf(event).is<string>()
typeOf(feeds.get('a').count()).is<Promise<number>>()

defineEntity('stateless', { methods: { key: (entity) => typeOf(entity.state).is<undefined>() } })
// @ts-expect-error: a migration returns the present shape
defineEntity('other', { state: () => 0, version: 2, migrate: () => 'text', methods: { get: () => 1 } })
