"""Read one owner's loans and the funds that can repay them, for the guard and standby orders."""
