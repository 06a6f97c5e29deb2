export interface User {
  name: string
}

export interface Order {
  id: number
}

export interface Shop {
  keys: { load: number; 'price:tea': number; 'price:tea:note': string; [key: `user:${string}`]: User }
  events: { order: Order; 'order:paid': Date; 'order:lost': string; ping: void }
  maps: { sessions: User }
  services: {
    price(item: string): number
    tail(file: string): AsyncIterable<string>
    uptime(): Promise<number>
    isOpen(day?: Date): boolean
    log(line: string): void
  }
  jobs: { invoice(input: { customer: number }): string; sweep(): void }
}
