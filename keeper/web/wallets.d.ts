// What a browser's wallet adds to a page (EIP-1193 and EIP-6963). Only the type check reads this file.

interface WalletProvider {
  request(call: { method: string; params: unknown[] }): Promise<unknown>;
}

interface Window {
  ethereum?: WalletProvider;
}

interface WindowEventMap {
  "eip6963:announceProvider": CustomEvent<{ info: { name: string }; provider: WalletProvider }>;
}
